package server

import (
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// What a node says about the user for whom it calls itself, since its console has checked who that is.
const (
	behalfOf      = "cairn-on-behalf-of"
	behalfSerial  = "cairn-on-behalf-serial"
	behalfAddress = "cairn-on-behalf-address"
)

// OnBehalf makes calls of a node to itself those of a user, by the certificate with this serial, whose browser is at the address. The server
// treats them as if the user had called. A front end in the same process uses Server.Invoke instead.
func OnBehalf(ctx context.Context, user, serial, address string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, behalfOf, user, behalfSerial, serial, behalfAddress, address)
}

// claim is who a verified credential or a front end reports the caller to be.
type claim struct {
	node cairn.NodeID // of a node's certificate
	user string
	// A user has exactly one of these.
	serial       string // of the certificate, lower-case hex
	token        cairn.TokenID
	isVouchedFor bool
	// The limits that a front end has set; see Principal.
	role    cairn.UserRole
	project cairn.ProjectID
}

// isCertificate reports whether the claim is a user's certificate without further limits.
func (c claim) isCertificate() bool { return c.serial != "" && c.role == "" && c.project == "" }

// String names the caller in log lines.
func (c claim) String() string {
	if c.node != "" {
		return "node/" + string(c.node)
	}
	return "user/" + c.user
}

// caller is an authenticated user, or a node in its own name (then user is nil).
type caller struct {
	claim claim
	// user is narrowed to this call. Unless its role applies to the cluster, Project is one of
	// visible, and Role is the lowest among them.
	user       *cairn.User
	visible    []cairn.ProjectID // where its role suffices for this call; nil if everywhere
	rights     rights
	isConfined bool // to rights.home, by a token or a front end
	forwarded  bool // another node handed the request on
	address    string
	via        string // interface that the user asked by
}

type callerKey struct{}

// callerOf returns who calls. Every handler of the API runs behind authenticate, which puts a user there.
func callerOf(ctx context.Context) *caller {
	c, _ := ctx.Value(callerKey{}).(*caller)
	return c
}

// identify is the auth function of every method: users have theirs, nodes the protocol between nodes.
func (s *Server) identify(ctx context.Context) (context.Context, error) {
	if method, _ := grpc.Method(ctx); isPeerMethod(method) {
		return s.authenticateNode(ctx)
	}
	return s.authenticate(ctx)
}

// authenticate finds out who calls and whether that role may call this method; whose things the caller sees is for the
// handler.
func (s *Server) authenticate(ctx context.Context) (context.Context, error) {
	method, _ := grpc.Method(ctx)
	c, err := s.callerIn(ctx)
	if err != nil {
		return nil, err
	}
	if who := c.claim; who.node != "" {
		if _, err := s.confirm(ctx, who); err != nil {
			return nil, err
		}
		if isHealthMethod(method) {
			return context.WithValue(ctx, callerKey{}, c), nil
		}
		if c = forwardedCaller(ctx); c == nil || !methods[method].runsOnLeader() && !isForwardedRead(ctx) {
			return nil, fmt.Errorf("%s: a node may not call %s in its own name: %w", who, method, cairn.ErrDenied)
		}
	}
	v, err := s.confirm(ctx, c.claim)
	if err != nil {
		return nil, err
	}
	known, err := c.authorised(v, method)
	if err != nil {
		if known = s.reauthorise(ctx, c, c.claim.rights(v), method); known == nil {
			return nil, err
		}
	}
	return context.WithValue(ctx, callerKey{}, known), nil
}

// callerIn returns the principal of an invoked call, or the subject of the connection's certificate,
// or the user of OnBehalf. It checks nothing against the state.
func (s *Server) callerIn(ctx context.Context) (*caller, error) {
	if p, isInvoked := ctx.Value(principalKey{}).(Principal); isInvoked {
		return p.caller(), nil
	}
	who, err := claimOf(ctx)
	c := &caller{claim: who, address: addressOf(ctx), via: cairn.ViaGRPC}
	if err != nil || who.node == "" || who.node != s.cfg.Self {
		return c, err
	}
	md, _ := metadata.FromIncomingContext(ctx)
	users, serials, addresses := md.Get(behalfOf), md.Get(behalfSerial), md.Get(behalfAddress)
	if len(users) == 1 && len(serials) == 1 && len(addresses) == 1 {
		c = &caller{claim: claim{user: users[0], serial: serials[0]}, address: addresses[0], via: cairn.ViaConsole}
	}
	return c, nil
}

// authenticateNode lets any node call the node-to-node protocol. Whether the node is a member is for each call to judge:
// one that is about to become one may say who it is, and one that was removed must be told so.
func (s *Server) authenticateNode(ctx context.Context) (context.Context, error) {
	who, err := claimOf(ctx)
	if err != nil {
		return nil, err
	}
	if who.node == "" {
		return nil, fmt.Errorf("%s: only nodes of the cluster may call this: %w", who, cairn.ErrDenied)
	}
	return context.WithValue(ctx, callerKey{}, &caller{claim: who}), nil
}

// confirm checks the claim against the node's own copy of the state. That copy may not know the newest users and nodes, so
// before it refuses anybody it asks for a state that does. It returns the state that knows the caller.
func (s *Server) confirm(ctx context.Context, who claim) (*fsm.View, error) {
	at := s.at()
	if v := s.cfg.State.View(); who.check(v, at) == nil {
		return v, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.limits.check)
	defer cancel()
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: cannot be checked now: %w", who, err)
	}
	return v, who.check(v, at)
}

// check returns nil if the view knows the caller.
func (c claim) check(v *fsm.View, at int64) error {
	if c.node != "" {
		return checkNode(v, c.node)
	}
	user := v.User(c.user)
	switch {
	case user == nil:
		return fmt.Errorf("user %s: is not a user of this cluster, or was deleted: %w", shown(c.user), cairn.ErrUnauthenticated)
	case c.token == "" && !c.isVouchedFor && user.Serial != c.serial:
		return fmt.Errorf("user %s: the certificate was replaced by a newer one; use that: %w", shown(c.user), cairn.ErrUnauthenticated)
	case user.ExpiresAt <= at:
		return fmt.Errorf("user %s: the certificate expired at %s; ask an administrator for a new one: %w",
			shown(c.user), timestamp(user.ExpiresAt), cairn.ErrUnauthenticated)
	case c.token != "":
		return checkToken(v.APIToken(c.token), c.user, at)
	}
	return nil
}

// checkNode accepts members, and a node that has joined and is about to announce itself: its token is consumed.
func checkNode(v *fsm.View, id cairn.NodeID) error {
	if v.Node(id) != nil {
		return nil
	}
	for token := range v.Tokens() {
		if token.Node == id && len(token.UsedBy) > 0 {
			return nil
		}
	}
	return fmt.Errorf("node %s: is not a node of this cluster, or was removed: %w", shown(string(id)), cairn.ErrUnauthenticated)
}

// authorise holds the user against the table of methods.
func authorise(user *cairn.User, method string) error {
	rule, known := methods[method]
	name := method[strings.LastIndex(method, "/")+1:]
	switch {
	case !known:
		return fmt.Errorf("user %s: %s is not available to users: %w", user.Name, method, cairn.ErrDenied)
	case rank[user.Role] < rank[rule.least]:
		return fmt.Errorf("user %s: has role %s, but %s needs %s or higher: %w", user.Name, user.Role, name, rule.least, cairn.ErrDenied)
	case rule.scope == scopeCluster && user.Project != "":
		return fmt.Errorf("user %s: is bound to project %s, but %s is for the whole cluster: %w", user.Name, user.Project, name, cairn.ErrDenied)
	}
	return nil
}

// claimOf reads the identity in the certificate that the TLS handshake has verified.
func claimOf(ctx context.Context) (claim, error) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return claim{}, fmt.Errorf("connection: has no peer: %w", cairn.ErrUnauthenticated)
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok || len(info.State.VerifiedChains) == 0 || len(info.State.VerifiedChains[0]) == 0 {
		return claim{}, fmt.Errorf("connection: has no verified client certificate: %w", cairn.ErrUnauthenticated)
	}
	return claimIn(info.State.VerifiedChains[0][0])
}

// addressOf is the IP address at the other end of the connection.
func addressOf(ctx context.Context) string {
	p, ok := peer.FromContext(ctx)
	if !ok || p.Addr == nil {
		return ""
	}
	host, _, err := net.SplitHostPort(p.Addr.String())
	if err != nil {
		return p.Addr.String()
	}
	return host
}

// claimIn reads cairn://user/<name> or cairn://node/<id>, of which a certificate has exactly one.
func claimIn(cert *x509.Certificate) (claim, error) {
	var names []*url.URL
	for _, uri := range cert.URIs {
		if uri.Scheme == "cairn" {
			names = append(names, uri)
		}
	}
	if len(names) == 1 {
		name := strings.TrimPrefix(names[0].Path, "/")
		switch {
		case name == "" || strings.Contains(name, "/"):
		case names[0].Host == "user":
			return claim{user: name, serial: cert.SerialNumber.Text(16)}, nil
		case names[0].Host == "node":
			return claim{node: cairn.NodeID(name)}, nil
		}
	}
	return claim{}, fmt.Errorf("certificate: names neither a user nor a node of Cairn: %w", cairn.ErrUnauthenticated)
}
