package node

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"net/http"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/rpc/errs"
	"github.com/cairn-storage/cairn/rpc/jsonapi"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// newConsole creates the page that the node serves.
func newConsole(n *Node, api *server.Server) (*console.Console, error) {
	id := n.member.Identity()
	return console.New(console.Config{
		Self: id.Node, Key: id.Secret,
		URL: cmp.Or(n.config.HTTPS.URL, "https://"+n.config.advertised(n.port.Addr().String())),
		Connect: func(who console.Person, address string) grpc.ClientConnInterface {
			return api.Conn(server.Principal{User: who.User, Serial: who.Serial, FrontEnd: cairn.ViaConsole, Address: address})
		},
		Grants: func(user string) iter.Seq[*cairn.Grant] { return n.member.View().Grants(user) },
		User:   n.userOf, Certificate: n.personOf, Redeem: n.redeemLogin, Audit: n.audit.Write, Logger: n.logger,
	})
}

// newJSONAPI creates the handler of JSON over HTTPS.
func newJSONAPI(n *Node, api *server.Server, limits *admission.FrontEnds) (*jsonapi.Handler, error) {
	return jsonapi.New(jsonapi.Config{
		API: api, Reserve: limits.Reserve,
		Certificate: func(r *http.Request) (user, serial string, ok bool) {
			who, ok := n.personOf(r)
			return who.User, who.Serial, ok
		},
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
