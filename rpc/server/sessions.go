package server

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// sessionPrefix starts every session secret, so that secret scanners can recognise one.
	sessionPrefix      = "cairns_"
	sessionIDSeparator = "."
	maxSessionBytes    = 4096
)

var errSessionEnded = fmt.Errorf("session: is missing or wrong, has expired, or was revoked; log in again: %w", cairn.ErrUnauthenticated)

// SessionRef has what a node needs to check that a session has not ended.
type SessionRef struct {
	// IDs holds the ID of the session, followed by those of the sessions that it was created with.
	IDs        string `json:"ids"`
	Generation uint64 `json:"gen"` // the user's Account.Generation at the login
	ExpiresAt  int64  `json:"exp"`
}

func (r SessionRef) isValid(v *fsm.View, user *cairn.User, at int64) bool {
	for id := range strings.SplitSeq(r.IDs, sessionIDSeparator) {
		if v.IsSessionRevoked(user.Name, id) {
			return false
		}
	}
	return r.Generation == user.Account.Generation && at < r.ExpiresAt
}

// SessionScope specifies where the role of a session applies.
type SessionScope string

// The scopes of a session. The domain, which contains all projects, is only for administrators.
const (
	Unscoped      SessionScope = "none"
	ProjectScoped SessionScope = "project"
	DomainScoped  SessionScope = "domain"
	SystemScoped  SessionScope = "system"
)

// ticket is the signed content of a session's secret. Sessions are not stored, so a login writes
// nothing to the Raft log.
type ticket struct {
	SessionRef
	User     string          `json:"user"`
	Token    cairn.TokenID   `json:"token,omitempty"`
	Scope    SessionScope    `json:"scope"`
	Project  cairn.ProjectID `json:"project,omitempty"`
	IssuedAt int64           `json:"iat"`
}

// Session is a valid login, with the user's current names and role.
type Session struct {
	// Principal calls the API in this session. It is not confined to the scope.
	Principal Principal
	// IDs holds the ID of the session, followed by those of the sessions that it was created with.
	// It is empty for a plain API token.
	IDs                 []string
	User, Project       Named
	Token               Named // the API token that the session depends on, if any
	Scope               SessionScope
	Role                cairn.UserRole // highest role within the scope; empty if unscoped
	IssuedAt, ExpiresAt time.Time
}

// Named identifies a user, project or API token by its ID, its display name or both.
type Named struct{ ID, Name string }

// key returns a text that distinguishes an ID from an equal name.
func (n Named) key() string {
	if n.ID != "" {
		return "id " + n.ID
	}
	return "name " + n.Name
}

func (s *Server) signTicket(payload string) string {
	mac := hmac.New(sha256.New, s.cfg.PasswordKey())
	mac.Write([]byte("login-session\x00" + payload))
	return sessionPrefix + payload + "." + base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

func (s *Server) sealTicket(t ticket) string {
	data, _ := json.Marshal(t) // Strings and numbers always encode.
	return s.signTicket(base64.RawURLEncoding.EncodeToString(data))
}

// openTicket returns the content of a secret that this cluster has signed.
func (s *Server) openTicket(secret string) (t ticket, ok bool) {
	payload, _, _ := strings.Cut(strings.TrimPrefix(secret, sessionPrefix), ".")
	if len(secret) > maxSessionBytes || !hmac.Equal([]byte(secret), []byte(s.signTicket(payload))) {
		return t, false
	}
	data, err := base64.RawURLEncoding.DecodeString(payload)
	return t, err == nil && json.Unmarshal(data, &t) == nil
}

// SessionCheck is a request to verify a session.
type SessionCheck struct {
	Secret            string // of a session or an API token
	FrontEnd, Address string
	// Linearizable also detects a revocation that this node has not applied yet. It is not needed
	// before calling the API, which checks the session again.
	Linearizable bool
}

// VerifySession returns the session of a secret. It writes failures to the audit log, without the
// secret.
func (s *Server) VerifySession(ctx context.Context, c SessionCheck) (Session, error) {
	t, session, err := s.verifySession(ctx, c)
	if isAuthError(err) {
		s.writeAuditEntry(audit.Entry{User: t.User, Token: string(t.Token), Address: c.Address, Via: c.FrontEnd, Call: "VerifySession", Refused: true}, err)
	}
	session.Principal.FrontEnd, session.Principal.Address = c.FrontEnd, c.Address
	return session, toClientError(err)
}

func (s *Server) verifySession(ctx context.Context, c SessionCheck) (t ticket, _ Session, _ error) {
	var isSigned bool
	if isBearerSecret(c.Secret) {
		token, err := s.verifyToken(ctx, c.Secret)
		if err != nil {
			return t, Session{}, err
		}
		t = ticketForToken(s.cfg.State.View(), token)
	} else if t, isSigned = s.openTicket(c.Secret); !isSigned || t.ExpiresAt <= s.nowNanos() {
		return t, Session{}, errSessionEnded
	}
	if !c.Linearizable {
		// Fall through on failure, because this node may lack the newest users and roles.
		if session, err := t.resolve(s.cfg.State.View(), s.nowNanos()); err == nil {
			return t, session, nil
		}
	}
	v, err := s.viewForLogin(ctx)
	if err != nil {
		return t, Session{}, err
	}
	session, err := t.resolve(v, s.nowNanos())
	return t, session, err
}

// viewForLogin does a linearizable read. Its error omits the cause, which could reveal details of
// the cluster to an unauthenticated caller.
func (s *Server) viewForLogin(ctx context.Context) (*fsm.View, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeouts.authCheck)
	defer cancel()
	v, err := s.cfg.State.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("credential: cannot be checked while this node has no contact with a leader; try another node, or later: %w", cairn.ErrUnavailable)
	}
	return v, nil
}

// ticketForToken returns a ticket that has the rights and lifetime of an API token.
func ticketForToken(v *fsm.View, token *cairn.APIToken) ticket {
	t := ticket{User: token.User, Token: token.ID, Scope: ProjectScoped, Project: cmp.Or(token.Project, token.DefaultProject), IssuedAt: token.CreatedAt}
	if user := v.User(token.User); user != nil && t.Project == "" {
		t.Project = rightsOf(v, user).defaultProject
	}
	t.ExpiresAt = token.ExpiresAt
	return t
}

// resolve checks that the ticket is still valid, and that its user has a role in its scope.
func (t ticket) resolve(v *fsm.View, at int64) (Session, error) {
	p := Principal{User: t.User, Token: t.Token}
	session := Session{Scope: t.Scope, IssuedAt: time.Unix(0, t.IssuedAt), ExpiresAt: time.Unix(0, t.ExpiresAt)}
	if t.IDs != "" {
		p.Session, session.IDs = t.SessionRef, strings.Split(t.IDs, sessionIDSeparator)
	}
	who := p.toCaller().claim
	if err := who.verifyCredential(v, at); err != nil {
		return Session{}, err
	}
	session.Principal, session.User = p, Named{t.User, v.User(t.User).DisplayName()}
	if token := v.APIToken(t.Token); token != nil {
		session.Token = Named{string(token.ID), cmp.Or(token.DisplayName, token.Name)}
	}
	if t.Scope == Unscoped {
		return session, nil
	}
	switch rights := who.effectiveRights(v); {
	case t.Scope == ProjectScoped:
		project := v.ProjectOrDefaults(t.Project)
		if session.Project = (Named{string(project.ID), project.DisplayName}); !project.Disabled && !v.IsProjectDeleted(t.Project) {
			session.Role = rights.roleIn(t.Project)
		}
	case t.Scope == SystemScoped, rights.cluster == cairn.UserAdmin:
		session.Role = rights.cluster
	}
	if session.Role == "" {
		return Session{}, noRoleInScopeError(t.User, t.Scope)
	}
	return session, nil
}

// noRoleInScopeError does not reveal whether a project exists.
func noRoleInScopeError(user string, scope SessionScope) error {
	return fmt.Errorf("user %s: has no role in this %s, or it is disabled or does not exist: %w", user, scope, cairn.ErrUnauthenticated)
}
