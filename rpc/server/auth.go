package server

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// gRPC metadata keys that identify a web console user. A node sets them when it calls its own API
// on that user's behalf. The console has already authenticated the user.
const (
	onBehalfUserKey    = "cairn-on-behalf-of"
	onBehalfSerialKey  = "cairn-on-behalf-serial"
	onBehalfAddressKey = "cairn-on-behalf-address"
)

// OnBehalf returns a context in which a node's calls to itself count as calls by the given user.
// serial identifies the user's certificate, and address is the IP address of the user's browser.
// Front ends in the same process use Server.Invoke instead.
func OnBehalf(ctx context.Context, user, serial, address string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, onBehalfUserKey, user, onBehalfSerialKey, serial, onBehalfAddressKey, address)
}

// claim is the identity that a caller presents, through a certificate, an API token or a front end
// such as the web console.
type claim struct {
	node      cairn.NodeID // set if the caller presented a node certificate
	isWitness bool         // set with node
	user      string
	// A user's claim has exactly one of the following three fields.
	serial       string // serial number of the certificate, in lower-case hex
	token        cairn.TokenID
	isVouchedFor bool
	session      SessionRef // set if the user logged in with a password, or exchanged the API token
	subject      string     // see Principal.Subject
	external     *Roles     // see Principal.External
	isLocalRoot  bool       // see Principal.IsLocalRoot
	// role and project restrict the user's rights for this call. A front end sets them; see
	// Principal.
	role    cairn.UserRole
	project cairn.ProjectID
}

// isUnrestrictedCert reports whether the caller presented a user certificate, with no role or
// project restriction.
func (c claim) isUnrestrictedCert() bool {
	return c.serial != "" && c.role == "" && c.project == "" && c.subject == ""
}

// isLogin reports whether the caller presented a certificate, or logged in with a password or at an
// identity provider, with no role or project restriction.
func (c claim) isLogin() bool {
	return c.isUnrestrictedCert() || (c.session.IDs != "" || c.external != nil) && c.token == "" && c.role == "" && c.project == ""
}

// person returns the name under which the user's actions are recorded.
func (c claim) person() string { return cmp.Or(c.subject, c.user) }

// String returns the caller's name for log lines.
func (c claim) String() string {
	if c.node != "" {
		return "node/" + string(c.node)
	}
	return "user/" + c.person()
}

// caller is an authenticated user, or a node that calls in its own name. For a node, user is nil.
type caller struct {
	claim claim
	// user is a copy of the stored user, restricted to the rights of this call. If the user's role
	// is not cluster-wide, user.Project is one of the projects in the visible field. user.Role is
	// then the user's lowest role in those projects.
	user       *cairn.User
	visible    []cairn.ProjectID // projects in which the caller's role permits this call; nil means all
	rights     rights
	isConfined bool // whether a token or front end confines the caller to rights.defaultProject
	forwarded  bool // whether another node forwarded the request
	address    string
	via        string // front end that received the request, such as gRPC

	cachedImage string // see Principal.CachedImage
}

// creator returns the identity that is recorded as the creator of the caller's resources.
func (c *caller) creator() string { return c.claim.person() }

type callerKey struct{}

// callerOf returns the authenticated caller. In an API handler, the caller is always a user,
// because authenticateAPICall runs first.
func callerOf(ctx context.Context) *caller {
	c, _ := ctx.Value(callerKey{}).(*caller)
	return c
}

// authenticateCall authenticates a call of any method. The API is for users, and the peer protocol
// is for nodes.
func (s *Server) authenticateCall(ctx context.Context) (context.Context, error) {
	if err := s.checkWitnessLimits(ctx); err != nil {
		return nil, err
	}
	if method, _ := grpc.Method(ctx); isPeerMethod(method) {
		return s.authenticateNode(ctx)
	}
	return s.authenticateAPICall(ctx)
}

// authenticateAPICall identifies the caller and checks that its role may call the method. The
// handler checks which resources the caller may see.
func (s *Server) authenticateAPICall(ctx context.Context) (context.Context, error) {
	method, _ := grpc.Method(ctx)
	c, err := s.unverifiedCaller(ctx)
	if err != nil {
		return nil, err
	}
	if who := c.claim; who.node != "" {
		if _, err := s.verifyCaller(ctx, who); err != nil {
			return nil, err
		}
		if isHealthMethod(method) {
			return context.WithValue(ctx, callerKey{}, c), nil
		}
		if c = forwardedCaller(ctx); c == nil || !methods[method].runsOnLeader() && !isForwardedRead(ctx) {
			return nil, fmt.Errorf("%s: a node may not call %s in its own name: %w", who, method, cairn.ErrDenied)
		}
	}
	v, err := s.verifyCallerOf(ctx, method, c.claim)
	if err != nil {
		return nil, err
	}
	known, err := c.authoriseMethod(v, method)
	if err != nil {
		if known = s.reauthoriseAfterLinearizableRead(ctx, c, c.claim.effectiveRights(v), method); known == nil {
			return nil, err
		}
	}
	return context.WithValue(ctx, callerKey{}, known), nil
}

// unverifiedCaller returns the principal of an Invoke call, the subject of the connection's
// certificate, or the user set by OnBehalf. It does not check the caller against the replicated
// state.
func (s *Server) unverifiedCaller(ctx context.Context) (*caller, error) {
	if p, isInvoked := ctx.Value(principalKey{}).(Principal); isInvoked {
		return p.toCaller(), nil
	}
	who, err := claimFromPeer(ctx)
	c := &caller{claim: who, address: peerAddress(ctx), via: cairn.ViaGRPC}
	if err != nil || who.node == "" || who.node != s.cfg.Self {
		return c, err
	}
	if isLocalRootCall(ctx) {
		return s.localRootCaller(ctx, c.address), nil
	}
	md, _ := metadata.FromIncomingContext(ctx)
	users, serials, addresses := md.Get(onBehalfUserKey), md.Get(onBehalfSerialKey), md.Get(onBehalfAddressKey)
	if len(users) == 1 && len(serials) == 1 && len(addresses) == 1 {
		c = &caller{claim: claim{user: users[0], serial: serials[0]}, address: addresses[0], via: cairn.ViaConsole}
	}
	return c, nil
}

// authenticateNode lets only members call the services that reach a node's disks and configuration.
// Any node certificate may call the others: a joining node must be able to announce itself, and a
// removed node must learn of its removal.
func (s *Server) authenticateNode(ctx context.Context) (context.Context, error) {
	who, err := claimFromPeer(ctx)
	if err != nil {
		return nil, err
	}
	if who.node == "" {
		return nil, fmt.Errorf("%s: only nodes of the cluster may call this: %w", who, cairn.ErrDenied)
	}
	method, _ := grpc.Method(ctx)
	service, _, _ := strings.Cut(strings.TrimPrefix(method, "/cairn.peer.v1."), "/")
	if slices.Contains([]string{"StorageService", "FileService", "BackupService", "ConfigService", "ConnectionService", "LockService"}, service) {
		if _, err := s.verifyCaller(ctx, who); err != nil {
			return nil, err
		}
	}
	return context.WithValue(ctx, callerKey{}, &caller{claim: who}), nil
}

// verifyCaller checks the caller's identity against the node's local state, and returns the view
// that it used. The local state may lack the newest users and nodes, so verifyCaller does a
// linearizable read before rejecting a caller.
func (s *Server) verifyCaller(ctx context.Context, who claim) (*fsm.View, error) {
	at := s.nowNanos()
	if v := s.cfg.State.View(); who.verifyCredential(v, at) == nil {
		return v, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.authCheck)
	defer cancel()
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: cannot be checked now: %w", who, err)
	}
	return v, who.verifyCredential(v, at)
}

// verifyCredential returns nil if the caller is a known node, or a user whose credential is valid
// at the given time.
func (c claim) verifyCredential(v *fsm.View, at int64) error {
	if c.node != "" {
		return checkNodeMembership(v, c.node)
	}
	if c.external != nil {
		return nil // The front end has verified the user, and no stored credential can be revoked.
	}
	user := v.User(c.user)
	switch {
	case user == nil:
		return fmt.Errorf("user %s: is not a user of this cluster, or was deleted: %w", quoteTruncated(c.user), cairn.ErrUnauthenticated)
	case c.token == "" && !c.isVouchedFor && user.Serial != c.serial:
		return fmt.Errorf("user %s: the certificate was replaced by a newer one; use that: %w", quoteTruncated(c.user), cairn.ErrUnauthenticated)
	case user.Account.Disabled:
		return fmt.Errorf("user %s: is disabled; ask an administrator to enable the user: %w", quoteTruncated(c.user), cairn.ErrUnauthenticated)
	case c.session.IDs != "" && !c.session.isValid(v, user, at):
		return errSessionEnded
	case user.HasCertificate() && user.ExpiresAt <= at:
		return fmt.Errorf("user %s: the certificate expired at %s; ask an administrator for a new one: %w",
			quoteTruncated(c.user), formatTimestamp(user.ExpiresAt), cairn.ErrUnauthenticated)
	case c.token != "":
		return checkTokenOwnerAndExpiry(v.APIToken(c.token), c.user, at)
	}
	return nil
}

// checkNodeMembership returns an error unless the node is a cluster member, or has consumed its
// join token but has not yet registered.
func checkNodeMembership(v *fsm.View, id cairn.NodeID) error {
	if v.Node(id) != nil {
		return nil
	}
	for token := range v.Tokens() {
		if token.Node == id && len(token.UsedBy) > 0 {
			return nil
		}
	}
	return fmt.Errorf("node %s: is not a node of this cluster, or was removed: %w", quoteTruncated(string(id)), cairn.ErrUnauthenticated)
}

// checkUserMayCall checks the user's role and project against the method's access policy.
func checkUserMayCall(user *cairn.User, method string) error {
	rule, known := methods[method]
	name := method[strings.LastIndex(method, "/")+1:]
	switch {
	case !known:
		return fmt.Errorf("user %s: %s is not available to users: %w", user.Name, method, cairn.ErrDenied)
	case roleRank[user.Role] < roleRank[rule.minRole]:
		return fmt.Errorf("user %s: has role %s, but %s needs %s or higher: %w", user.Name, user.Role, name, rule.minRole, cairn.ErrDenied)
	case rule.scope == scopeCluster && user.Project != "":
		return fmt.Errorf("user %s: is bound to project %s, but %s is for the whole cluster: %w", user.Name, user.Project, name, cairn.ErrDenied)
	}
	return nil
}

// claimFromPeer returns the identity in the client certificate that the TLS handshake verified.
func claimFromPeer(ctx context.Context) (claim, error) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return claim{}, fmt.Errorf("connection: has no peer: %w", cairn.ErrUnauthenticated)
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok || len(info.State.VerifiedChains) == 0 || len(info.State.VerifiedChains[0]) == 0 {
		return claim{}, fmt.Errorf("connection: has no verified client certificate: %w", cairn.ErrUnauthenticated)
	}
	return claimFromCertificate(info.State.VerifiedChains[0][0])
}

// peerAddress returns the IP address of the connection's remote end.
func peerAddress(ctx context.Context) string {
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

// claimFromCertificate parses the URI cairn://user/<name>, cairn://node/<id> or
// cairn://witness/<id>. A certificate must have exactly one such URI.
func claimFromCertificate(cert *x509.Certificate) (claim, error) {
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
		case names[0].Host == "node", names[0].Host == "witness":
			return claim{node: cairn.NodeID(name), isWitness: names[0].Host == "witness"}, nil
		}
	}
	return claim{}, fmt.Errorf("certificate: names neither a user nor a node of Cairn: %w", cairn.ErrUnauthenticated)
}
