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

// newConsole creates the node's web console.
func newConsole(n *Node, api *server.Server) (*console.Console, error) {
	id := n.member.Identity()
	return console.New(console.Config{
		Self: id.Node, Key: id.Secret,
		URL: cmp.Or(n.config.HTTPS.URL, "https://"+n.config.advertisedAddress(n.httpListener.Addr().String())),
		Connect: func(person console.Person, address string) grpc.ClientConnInterface {
			return api.Conn(consolePrincipal(person, address))
		},
		Accounts: consoleAccounts{api}, OIDC: n.config.OIDC.consoleConfig(),
		Grants: func(user string) iter.Seq[*cairn.Grant] { return n.member.View().Grants(user) },
		User:   n.consoleUser, Certificate: n.authenticateRequest, Redeem: n.redeemLoginLink, Audit: n.audit.Write,
		Logger: admission.NewRateLimitedLogger(n.logger, "console"),
	})
}

// newJSONAPI creates the handler of JSON over HTTPS.
func newJSONAPI(n *Node, api *server.Server, limits *admission.FrontEnds) (*jsonapi.Handler, error) {
	return jsonapi.New(jsonapi.Config{
		API: api, Reserve: limits.ReserveBufferMemory,
		Certificate: func(r *http.Request) (user, serial string, ok bool) {
			person, ok := n.authenticateRequest(r)
			return person.User, person.Serial, ok
		},
	})
}

// consoleUser returns the user of a web console session. It returns an error if the session's
// certificate has expired or was replaced. A server that has just started may not know the user
// yet, so it returns a retryable error.
func (n *Node) consoleUser(person console.Person) (*cairn.User, error) {
	user := n.member.View().User(person.User)
	switch {
	case user != nil && user.Account.Disabled:
		return nil, fmt.Errorf("login: user %s is disabled: %w", person.User, cairn.ErrUnauthenticated)
	case user != nil && user.Serial == person.Serial && user.ExpiresAt > time.Now().UnixNano():
		return user, nil
	case !n.member.Announced():
		return nil, fmt.Errorf("login: node %s has just started and does not know the cluster's users yet; try again: %w", n.member.Identity().Name, cairn.ErrUnavailable)
	}
	return nil, fmt.Errorf("login: the certificate of user %s has expired or was replaced; ask an administrator for a new one: %w", person.User, cairn.ErrUnauthenticated)
}

// authenticateRequest identifies the user by the request's TLS client certificate.
func (n *Node) authenticateRequest(r *http.Request) (console.Person, bool) {
	if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
		return console.Person{}, false
	}
	user := userForCertificate(n.member.View(), r.TLS)
	if user == nil {
		return console.Person{}, false
	}
	return console.Person{User: user.Name, Serial: user.Serial}, true
}

// redeemTimeout limits the request to the node that created a login link.
const redeemTimeout = 2 * time.Second

// redeemLoginLink exchanges the secret of a web console login link for the user's identity. It asks
// the node that created the link.
func (n *Node) redeemLoginLink(ctx context.Context, node cairn.NodeID, secret string) (console.Person, error) {
	ctx, cancel := context.WithTimeout(ctx, redeemTimeout)
	defer cancel()
	conn, err := n.member.Conn(ctx, node)
	if err != nil {
		return console.Person{}, err
	}
	person, err := peerv1.NewConsoleServiceClient(conn).RedeemLogin(ctx, &peerv1.RedeemLoginRequest{Secret: secret})
	return console.Person{User: person.GetUser(), Serial: person.GetSerial()}, errs.FromCall(err, false, false)
}
