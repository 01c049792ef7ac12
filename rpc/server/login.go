package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/server/internal/password"
)

const (
	sessionTTL = time.Hour
	// maxSessionChain limits the sessions that are created one with the other. Each names all its
	// ancestors, so that revoking one of them ends it.
	maxSessionChain = 8
)

// LoginMethod is the kind of credential that a login presents.
type LoginMethod int

// The login methods.
const (
	WithPassword LoginMethod = iota
	WithAPIToken             // The session has the token's project.
	WithSession              // The new session ends with the old one, but may have another scope.
)

// Credentials is a request for a session.
type Credentials struct {
	Method LoginMethod
	Secret string // the password, or the secret of the API token or session
	// User is required for a password. With an API token, the fields of User and Token that are set
	// must match it.
	User, Token Named
	// Scope may be empty, for the user's default project if the user has a role there.
	Scope             SessionScope
	Project           Named
	FrontEnd, Address string
}

// Login returns a new session and its secret, and writes the outcome to the audit log. It returns
// cairn.ErrBusy after too many wrong passwords.
func (s *Server) Login(ctx context.Context, c Credentials) (secret string, session Session, err error) {
	t, v, err := s.authenticateLogin(ctx, c)
	if err == nil {
		session, err = t.start(v, c, s.cfg.Now())
	}
	if err == nil || isAuthError(err) || errors.Is(err, cairn.ErrBusy) {
		// Log only the name of an existing user, because people mistype their password as the name.
		s.writeAuditEntry(audit.Entry{User: t.User, Role: string(session.Role), Token: string(t.Token), Address: c.Address, Via: c.FrontEnd, Call: "Login", Refused: err != nil}, err)
	}
	if err != nil {
		return "", Session{}, toClientError(err)
	}
	session.Principal.FrontEnd, session.Principal.Address = c.FrontEnd, c.Address
	return s.sealTicket(t), session, nil
}

// authenticateLogin returns the ticket that the credential proves, and the state in which it is
// valid. With an error, the ticket may name the user for the audit log.
func (s *Server) authenticateLogin(ctx context.Context, c Credentials) (t ticket, _ *fsm.View, _ error) {
	v, err := s.viewForLogin(ctx)
	if err != nil {
		return t, nil, err
	}
	if c.Method == WithPassword {
		t, err = s.checkPassword(ctx, v, c)
		return t, v, err
	}
	t, session, err := s.verifySession(ctx, SessionCheck{Secret: c.Secret})
	matches := func(want, has Named) bool {
		return cmp.Or(want.ID, has.ID) == has.ID && cmp.Or(want.Name, has.Name) == has.Name
	}
	switch user := v.User(t.User); {
	case err != nil:
	case user == nil, c.Method == WithAPIToken && (t.IDs != "" || !matches(c.User, session.User) || !matches(c.Token, session.Token)):
		err = errUnknownToken
	case t.Token != "" && c.Scope != "" && (c.Scope != ProjectScoped || !matches(c.Project, session.Project)):
		err = fmt.Errorf("API token %s: is for project %s, and cannot get another scope: %w", t.Token, t.Project, cairn.ErrUnauthenticated)
	case len(session.IDs) >= maxSessionChain:
		err = fmt.Errorf("session: is the last of %d that were created one with the other; log in again: %w", maxSessionChain, cairn.ErrUnauthenticated)
	case t.IDs == "":
		t.Generation = user.Account.Generation
	}
	return t, v, err
}

func (s *Server) checkPassword(ctx context.Context, v *fsm.View, c Credentials) (t ticket, _ error) {
	user := v.User(c.User.ID)
	if c.User.ID == "" {
		user = v.UserByDisplayName(c.User.Name)
	}
	hash := ""
	if user != nil {
		t.User, t.Generation, t.ExpiresAt = user.Name, user.Account.Generation, s.cfg.Now().Add(sessionTTL).UnixNano()
		// Treat a disabled user as unknown, so that the answer does not confirm the password.
		if !user.Account.Disabled {
			hash = user.Account.Password
		}
	}
	return t, s.passwords.Check(ctx, password.Attempt{User: c.User.key(), Address: c.Address}, hash, c.Secret)
}

// start turns the ticket of a credential into that of a new session with the requested scope.
func (t *ticket) start(v *fsm.View, c Credentials, now time.Time) (Session, error) {
	var id [16]byte
	rand.Read(id[:])
	t.IDs = strings.TrimSuffix(base64.RawURLEncoding.EncodeToString(id[:])+sessionIDSeparator+t.IDs, sessionIDSeparator)
	t.IssuedAt, t.ExpiresAt = now.UnixNano(), min(t.ExpiresAt, now.Add(sessionTTL).UnixNano())
	switch {
	case t.Token != "":
	case c.Scope == ProjectScoped:
		project := v.Project(cairn.ProjectID(c.Project.ID))
		if c.Project.ID == "" {
			project = v.ProjectByDisplayName(c.Project.Name)
		}
		if project == nil {
			return Session{}, noRoleInScopeError(t.User, c.Scope)
		}
		t.Scope, t.Project = ProjectScoped, project.ID
	case c.Scope != "":
		t.Scope, t.Project = c.Scope, ""
	default:
		user := v.User(t.User)
		t.Scope, t.Project = ProjectScoped, cmp.Or(user.Account.DefaultProject, user.Project)
		if session, err := t.resolve(v, t.IssuedAt); err == nil && t.Project != "" {
			return session, nil
		}
		t.Scope, t.Project = Unscoped, ""
	}
	return t.resolve(v, t.IssuedAt)
}
