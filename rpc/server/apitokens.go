package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type tokenService struct {
	pb.UnimplementedTokenServiceServer
	*Server
}

const (
	apiTokenTTL = 90 * day
	// bearerPrefix starts every API token secret (cairn_ID_PASSWORD), so that secret scanners can
	// recognise one.
	bearerPrefix = "cairn_"
)

// Authenticate verifies an API token and returns its principal, for a front end that is about to
// call method. It writes failures to the audit log, without the secret.
func (s *Server) Authenticate(ctx context.Context, secret, frontEnd, address, method string) (Principal, error) {
	token, err := s.verifyToken(ctx, secret)
	if err == nil {
		return Principal{User: token.User, Token: token.ID, FrontEnd: frontEnd, Address: address}, nil
	}
	if isAuthError(err) {
		e := audit.Entry{Address: address, Via: frontEnd, Call: shortMethodName(method), Refused: true}
		if token != nil {
			e.User, e.Token = token.User, string(token.ID)
		}
		s.writeAuditEntry(e, err)
	}
	return Principal{}, toClientError(err)
}

// verifyToken checks a bearer secret. If the token's ID exists, verifyToken returns the token even
// together with an error, for the audit log.
func (s *Server) verifyToken(ctx context.Context, secret string) (*cairn.APIToken, error) {
	if !isBearerSecret(secret) {
		return nil, fmt.Errorf("API token: is missing or malformed; it begins with %s: %w", bearerPrefix, cairn.ErrUnauthenticated)
	}
	id, password, _ := strings.Cut(strings.TrimPrefix(secret, bearerPrefix), "_")
	token := s.cfg.State.View().APIToken(cairn.TokenID(id))
	// Retry with a linearizable read, because this node may not have applied the token's creation
	// yet.
	if token == nil {
		ctx, cancel := context.WithTimeout(ctx, s.timeouts.authCheck)
		defer cancel()
		v, err := s.cfg.State.ReadView(ctx)
		if err != nil {
			// Omit the cause: it could reveal details of the cluster to an unauthenticated caller.
			return nil, fmt.Errorf("API token: cannot be checked while this node has no contact with a leader; try another node, or later: %w", cairn.ErrUnavailable)
		}
		token = v.APIToken(cairn.TokenID(id))
	}
	if token == nil || !token.Secret.Matches(password) {
		return token, errUnknownToken
	}
	_, err := s.verifyCaller(ctx, claim{user: token.User, token: token.ID})
	return token, err
}

// isBearerSecret reports whether text has the form of an API token secret.
func isBearerSecret(text string) bool {
	rest, hasPrefix := strings.CutPrefix(text, bearerPrefix)
	id, _, hasPassword := strings.Cut(rest, "_")
	return hasPrefix && hasPassword && isID(id)
}

var errUnknownToken = fmt.Errorf("API token: is wrong, has expired, or was deleted: %w", cairn.ErrUnauthenticated)

func checkTokenOwnerAndExpiry(token *cairn.APIToken, user string, at int64) error {
	switch {
	case token == nil || token.User != user:
		return errUnknownToken
	case token.ExpiresAt <= at:
		return fmt.Errorf("API token %s: expired at %s; create a new one: %w", token.Name, formatTimestamp(token.ExpiresAt), cairn.ErrUnauthenticated)
	}
	return nil
}

// CreateToken creates an API token and returns its secret.
func (s *tokenService) CreateToken(ctx context.Context, req *pb.CreateTokenRequest) (*pb.CreateTokenResponse, error) {
	who, mutation := callerOf(ctx), ensureIdempotencyToken(req.GetMutation())
	requested, err := who.parseAPIToken(req.GetToken())
	if err != nil {
		return nil, err
	}
	ttl, err := parseTTL("token lifetime in seconds", req.GetTtlSeconds(), time.Second, apiTokenTTL, maxUserTTL)
	if err != nil {
		return nil, err
	}
	// Include the caller's credential when deriving the new API token's password. Otherwise a
	// caller with fewer rights could obtain the password by reusing the idempotency key.
	var password string
	password, requested.Secret = s.derivePassword(mutation.GetToken(), accessTarget{}, fmt.Sprintf("apitoken %q", []string{
		requested.User, requested.Name, who.claim.user, who.claim.serial, string(who.claim.token), string(who.claim.role), string(who.claim.project), who.claim.session.IDs,
	}))
	row := requested
	out, err := s.commitMutation(ctx, change{
		mutation: mutation,
		build: func(v *fsm.View) (fsm.Command, error) {
			if err := who.recheckRights(v, s.nowNanos()); err != nil {
				return nil, err
			}
			user := v.User(requested.User)
			if user == nil {
				return nil, fmt.Errorf("user %s: %w", quoteTruncated(requested.User), cairn.ErrNotFound)
			}
			role, err := resolveTokenRole(&requested, who.claim.restrictRights(v, rightsOf(v, user)))
			if err != nil {
				return nil, err
			}
			row.Role, row.ExpiresAt = role, s.cfg.Now().Add(ttl).UnixNano()
			if parent := v.APIToken(row.Parent); parent != nil && req.GetTtlSeconds() == 0 {
				row.ExpiresAt = min(row.ExpiresAt, parent.ExpiresAt)
			}
			return &fsm.CreateAPIToken{Token: row, UserCreatedAt: user.CreatedAt}, nil
		},
		replay: func(string) fsm.Command { return &fsm.CreateAPIToken{Token: requested} },
	})
	if err != nil {
		return nil, err
	}
	if out.isDryRun {
		return &pb.CreateTokenResponse{Token: tokenPB(&row)}, nil
	}
	stored := out.view.APIToken(cairn.TokenID(out.id))
	if stored == nil {
		return nil, objectDeletedError(cairn.KindAPIToken, out.id)
	}
	if !stored.Secret.Matches(password) {
		return nil, fmt.Errorf("token %s: was created with another credential, so its secret cannot be shown again: %w", stored.Name, cairn.ErrExists)
	}
	return &pb.CreateTokenResponse{Token: tokenPB(stored), Secret: bearerPrefix + out.id + "_" + password}, nil
}

// parseAPIToken validates the API token in a request and converts it to its stored form.
func (c *caller) parseAPIToken(t *pb.ApiToken) (cairn.APIToken, error) {
	row := cairn.APIToken{
		ID: cairn.TokenID(newID()), Name: t.GetName(), Role: cairn.UserRole(t.GetRole()), Project: cairn.ProjectID(t.GetProject()), Parent: c.claim.token,
		DisplayName: t.GetDisplayName(), Description: t.GetDescription(), DefaultProject: cairn.ProjectID(t.GetDefaultProject()),
	}
	if row.Role != "" && roleRank[row.Role] == 0 {
		return row, fmt.Errorf("role %s: want admin, operator, member or reader: %w", quoteTruncated(t.GetRole()), cairn.ErrInvalid)
	}
	if row.Project != "" {
		if err := cairn.CheckName("project", t.GetProject()); err != nil {
			return row, err
		}
	} else if c.isConfined {
		row.Project = c.rights.defaultProject
	}
	var err error
	if row.User, err = c.resolveUser(t.GetUser()); c.claim.external != nil && row.User == c.user.Name {
		return row, fmt.Errorf("user %s: logged in at an identity provider, so it cannot own API tokens; use a user of the cluster: %w", row.User, cairn.ErrInvalid)
	}
	return row, cmp.Or(err, checkName("token", row.Name), checkProfile(row.DisplayName, row.Description, t.GetDefaultProject()))
}

// resolveTokenRole returns the role of a new API token. It rejects a role that is higher than the
// given rights allow.
func resolveTokenRole(t *cairn.APIToken, from rights) (cairn.UserRole, error) {
	within := from.restrictTo("", t.Project)
	highest := within.highestRole()
	switch role := cmp.Or(t.Role, highest); {
	case highest == "":
		return "", fmt.Errorf("token %s: user %s, or the credential of this request, has no role in project %s: %w", t.Name, t.User, t.Project, cairn.ErrDenied)
	case t.Project != "" && roleRank[role] > roleRank[cairn.UserMember]:
		return "", fmt.Errorf("token %s: role %s applies to all projects; omit the project: %w", t.Name, role, cairn.ErrInvalid)
	case roleRank[role] > roleRank[highest]:
		return "", fmt.Errorf("token %s: role %s is higher than %s, the role that it would derive from: %w", t.Name, role, highest, cairn.ErrDenied)
	case within.restrictTo(role, "").highestRole() == "":
		return "", fmt.Errorf("token %s: a member needs a project: %w", t.Name, cairn.ErrInvalid)
	default:
		return role, nil
	}
}

// resolveUser returns the user name in a request, or the caller's name by default. Only
// administrators may name other users.
func (c *caller) resolveUser(name string) (string, error) {
	if name != "" && name != c.user.Name && c.rights.cluster != cairn.UserAdmin {
		return "", fmt.Errorf("user %s: only an administrator can name another user: %w", quoteTruncated(name), cairn.ErrDenied)
	}
	return cmp.Or(name, c.user.Name), nil
}

// resolveUserFilter returns the user whose entries a list request selects, or "" for all users. It
// applies the same rules as resolveUser.
func (c *caller) resolveUserFilter(v *fsm.View, name string) (string, error) {
	user, err := c.resolveUser(name)
	switch {
	case err != nil || user == "*":
		return "", err
	case v.User(user) == nil && user != c.user.Name: // An external user is not stored.
		return "", fmt.Errorf("user %s: %w", quoteTruncated(user), cairn.ErrNotFound)
	}
	return user, nil
}

// canManageToken reports whether the caller may list and delete the token. A caller with narrowed
// rights must not be able to revoke a stronger token.
func (c *caller) canManageToken(t *cairn.APIToken) bool {
	if c.rights.cluster == cairn.UserAdmin {
		return true
	}
	isWithin := (!c.isConfined || t.Project == c.rights.defaultProject) && roleRank[t.Role] <= roleRank[c.rights.restrictTo("", t.Project).highestRole()]
	return t.User == c.user.Name && (c.claim.isLogin() || t.ID == c.claim.token || isWithin)
}

// ListTokens returns the API tokens that the caller may manage.
func (s *tokenService) ListTokens(ctx context.Context, req *pb.ListTokensRequest) (*pb.ListTokensResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	user, err := callerOf(ctx).resolveUserFilter(v, req.GetUser())
	if err != nil {
		return nil, err
	}
	tokens, next, err := paginate(filter(v.APITokens(user), callerOf(ctx).canManageToken), req.GetPageSize(), req.GetPageToken(),
		func(t *cairn.APIToken) string { return t.User + "\x00" + t.Name }, tokenPB)
	return &pb.ListTokensResponse{Tokens: tokens, NextPageToken: next}, err
}

// DeleteToken revokes an API token.
func (s *tokenService) DeleteToken(ctx context.Context, req *pb.DeleteTokenRequest) (*pb.DeleteTokenResponse, error) {
	who, name := callerOf(ctx), req.GetName()
	user, err := who.resolveUser(req.GetUser())
	switch {
	case err != nil:
		return nil, err
	case name == "":
		return nil, fmt.Errorf("token: name or ID is missing: %w", cairn.ErrInvalid)
	case isBearerSecret(name):
		// Reject a secret that was passed as the token's name. The "not found" error below would
		// echo it.
		return nil, fmt.Errorf("token: want its name or ID, not its secret: %w", cairn.ErrInvalid)
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			token := v.APIToken(cairn.TokenID(strings.ToLower(name)))
			for other := range v.APITokens(user) {
				if other.Name == name {
					token = other
				}
			}
			if token == nil || !who.canManageToken(token) {
				return nil, fmt.Errorf("token %s: %w", quoteTruncated(name), cairn.ErrNotFound)
			}
			return &fsm.DeleteAPIToken{ID: token.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DeleteAPIToken{ID: cairn.TokenID(id)} },
	})
	return &pb.DeleteTokenResponse{Id: out.id}, err
}

func tokenPB(t *cairn.APIToken) *pb.ApiToken {
	return &pb.ApiToken{
		Id: string(t.ID), Name: t.Name, User: t.User, Role: string(t.Role), Project: string(t.Project), Parent: string(t.Parent),
		ExpiresAt: formatTimestamp(t.ExpiresAt), CreatedAt: formatTimestamp(t.CreatedAt),
		DisplayName: t.DisplayName, Description: t.Description, DefaultProject: string(t.DefaultProject),
	}
}
