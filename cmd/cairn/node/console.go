package node

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// newConsole makes the page that the node serves. It calls the node's own API, through its port.
func newConsole(n *Node) (*console.Console, error) {
	id := n.member.Identity()
	api, err := n.member.Dial(id.Node)
	if err != nil {
		return nil, err
	}
	return console.New(console.Config{
		Self: id.Node, Key: id.Secret, API: api,
		URL: cmp.Or(n.config.HTTPS.URL, "https://"+n.config.advertised(n.port.Addr().String())),
		OnBehalf: func(ctx context.Context, who console.Person, address string) context.Context {
			return server.OnBehalf(ctx, who.User, who.Serial, address)
		},
		User: n.userOf, Certificate: n.personOf, Redeem: n.redeemLogin, Audit: n.audit.Write, Logger: n.logger,
	})
}

// userOf is the user whose newest certificate the person has. A server that has just started may not have read the whole log yet.
func (n *Node) userOf(who console.Person) (*cairn.User, error) {
	user := n.member.View().User(who.User)
	switch {
	case user != nil && user.Serial == who.Serial && user.ExpiresAt > time.Now().UnixNano():
		return user, nil
	case !n.member.Announced():
		return nil, fmt.Errorf("login: node %s has just started and does not know the cluster's users yet; try again: %w", n.member.Identity().Name, cairn.ErrUnavailable)
	}
	return nil, fmt.Errorf("login: the certificate of user %s has ended; ask an administrator for a new one: %w", who.User, cairn.ErrUnauthenticated)
}

// personOf is whose certificate the client of the HTTP port has shown.
func (n *Node) personOf(r *http.Request) (console.Person, bool) {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return console.Person{}, false
	}
	user := userOf(n.member.View(), r.TLS)
	if user == nil {
		return console.Person{}, false
	}
	return console.Person{User: user.Name, Serial: user.Serial}, true
}

// redeemTimeout limits the request to the node that created a login link.
const redeemTimeout = 2 * time.Second

// redeemLogin asks the node that has made the link.
func (n *Node) redeemLogin(ctx context.Context, node cairn.NodeID, secret string) (console.Person, error) {
	ctx, cancel := context.WithTimeout(ctx, redeemTimeout)
	defer cancel()
	conn, err := n.member.Conn(ctx, node)
	if err != nil {
		return console.Person{}, err
	}
	who, err := peerv1.NewConsoleServiceClient(conn).RedeemLogin(ctx, &peerv1.RedeemLoginRequest{Secret: secret})
	return console.Person{User: who.GetUser(), Serial: who.GetSerial()}, errs.FromCall(err, false, false)
}
