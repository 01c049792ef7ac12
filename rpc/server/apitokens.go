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
	// bearerPrefix starts every secret, so that scanners can recognise one: cairn_ID_PASSWORD.
	bearerPrefix = "cairn_"
)

// Authenticate returns the principal of an API token, for a front end that is about to call method.
// It audits a failure, without the secret.
func (s *Server) Authenticate(ctx context.Context, secret, frontEnd, address, method string) (Principal, error) {
	token, err := s.verifyToken(ctx, secret)
	if err == nil {
		return Principal{User: token.User, Token: token.ID, FrontEnd: frontEnd, Address: address}, nil
	}
	if refused(err) {
		e := audit.Entry{Address: address, Via: frontEnd, Call: callOf(method), Refused: true}
		if token != nil {
			e.User, e.Token = token.User, string(token.ID)
		}
		s.tell(e, err)
	}
	return Principal{}, clientError(err)
}

// verifyToken returns the token that the secret names, if there is one, also with an error.
func (s *Server) verifyToken(ctx context.Context, secret string) (*cairn.APIToken, error) {
	if !isBearer(secret) {
		return nil, fmt.Errorf("API token: is missing or malformed; it begins with %s: %w", bearerPrefix, cairn.ErrUnauthenticated)
	}
	id, password, _ := strings.Cut(strings.TrimPrefix(secret, bearerPrefix), "_")
	token := s.cfg.State.View().APIToken(cairn.TokenID(id))
	if token == nil { // it may be newer than this node's state
		ctx, cancel := context.WithTimeout(ctx, s.limits.check)
		defer cancel()
		v, err := s.cfg.State.ReadView(ctx)
		if err != nil {
			// The cause could describe the cluster to an unauthenticated caller.
			return nil, fmt.Errorf("API token: cannot be checked now: %w", cairn.ErrUnavailable)
		}
		token = v.APIToken(cairn.TokenID(id))
	}
	if token == nil || !token.Secret.Matches(password) {
		return token, errUnknownToken
	}
	_, err := s.confirm(ctx, claim{user: token.User, token: token.ID})
	return token, err
}

// isBearer reports whether a text has the form of a token's secret.
func isBearer(text string) bool {
	rest, hasPrefix := strings.CutPrefix(text, bearerPrefix)
	id, _, hasPassword := strings.Cut(rest, "_")
	return hasPrefix && hasPassword && isID(id)
}

var errUnknownToken = fmt.Errorf("API token: is wrong, has expired, or was deleted: %w", cairn.ErrUnauthenticated)

func checkToken(token *cairn.APIToken, user string, at int64) error {
	switch {
	case token == nil || token.User != user:
		return errUnknownToken
	case token.ExpiresAt <= at:
		return fmt.Errorf("API token %s: expired at %s; create a new one: %w", token.Name, timestamp(token.ExpiresAt), cairn.ErrUnauthenticated)
	}
	return nil
}

// CreateToken is described in the proto file.
func (s *tokenService) CreateToken(ctx context.Context, req *pb.CreateTokenRequest) (*pb.CreateTokenResponse, error) {
	who, mutation := callerOf(ctx), mutationWithToken(req.GetMutation())
	asked, err := who.parseToken(req.GetToken())
	if err != nil {
		return nil, err
	}
	ttl, err := lifetime("seconds that the token is valid", req.GetTtlSeconds(), time.Second, apiTokenTTL, longestUserTTL)
	if err != nil {
		return nil, err
	}
	// The password depends on the caller's credential, so that a weaker one cannot obtain it by
	// repeating the idempotency key.
	var password string
	password, asked.Secret = s.password(mutation.GetToken(), target{}, fmt.Sprintf("apitoken %q", []string{
		asked.User, asked.Name, who.claim.user, who.claim.serial, string(who.claim.token), string(who.claim.role), string(who.claim.project),
	}))
	row := asked
	out, err := s.commit(ctx, change{
		mutation: mutation,
		build: func(v *fsm.View) (fsm.Command, error) {
			if err := who.check(v, s.at()); err != nil {
				return nil, err
			}
			user := v.User(asked.User)
			if user == nil {
				return nil, fmt.Errorf("user %s: %w", shown(asked.User), cairn.ErrNotFound)
			}
			role, err := tokenRole(&asked, who.claim.narrow(v, rightsOf(v, user)))
			if err != nil {
				return nil, err
			}
			row.Role, row.ExpiresAt = role, s.cfg.Now().Add(ttl).UnixNano()
			if parent := v.APIToken(row.Parent); parent != nil && req.GetTtlSeconds() == 0 {
				row.ExpiresAt = min(row.ExpiresAt, parent.ExpiresAt)
			}
			return &fsm.CreateAPIToken{Token: row, UserCreatedAt: user.CreatedAt}, nil
		},
		again: func(string) fsm.Command { return &fsm.CreateAPIToken{Token: asked} },
	})
	if err != nil {
		return nil, err
	}
	if out.dry {
		return &pb.CreateTokenResponse{Token: tokenPB(&row)}, nil
	}
	stored := out.view.APIToken(cairn.TokenID(out.id))
	if stored == nil {
		return nil, gone(cairn.KindAPIToken, out.id)
	}
	if !stored.Secret.Matches(password) {
		return nil, fmt.Errorf("token %s: was created with another credential, so its secret cannot be shown again: %w", stored.Name, cairn.ErrExists)
	}
	return &pb.CreateTokenResponse{Token: tokenPB(stored), Secret: bearerPrefix + out.id + "_" + password}, nil
}

// parseToken reads the token of a request.
func (c *caller) parseToken(t *pb.ApiToken) (cairn.APIToken, error) {
	row := cairn.APIToken{
		ID: cairn.TokenID(newID()), Name: t.GetName(), Role: cairn.UserRole(t.GetRole()), Project: cairn.ProjectID(t.GetProject()), Parent: c.claim.token,
	}
	if row.Role != "" && rank[row.Role] == 0 {
		return row, fmt.Errorf("role %s: want admin, operator, member or reader: %w", shown(t.GetRole()), cairn.ErrInvalid)
	}
	if row.Project != "" {
		if err := cairn.CheckName("project", t.GetProject()); err != nil {
			return row, err
		}
	} else if c.isConfined {
		row.Project = c.rights.home
	}
	var err error
	row.User, err = c.userNamed(t.GetUser())
	return row, cmp.Or(err, checkName("token", row.Name))
}

// tokenRole returns the role of a new token, which is within the rights that it derives from.
func tokenRole(t *cairn.APIToken, from rights) (cairn.UserRole, error) {
	within := from.narrow("", t.Project)
	highest := within.highest()
	switch role := cmp.Or(t.Role, highest); {
	case highest == "":
		return "", fmt.Errorf("token %s: user %s, or the credential of this request, has no role in project %s: %w", t.Name, t.User, t.Project, cairn.ErrDenied)
	case t.Project != "" && rank[role] > rank[cairn.UserMember]:
		return "", fmt.Errorf("token %s: role %s applies to all projects; omit the project: %w", t.Name, role, cairn.ErrInvalid)
	case rank[role] > rank[highest]:
		return "", fmt.Errorf("token %s: role %s is higher than %s, the role that it would derive from: %w", t.Name, role, highest, cairn.ErrDenied)
	case within.narrow(role, "").highest() == "":
		return "", fmt.Errorf("token %s: a member needs a project: %w", t.Name, cairn.ErrInvalid)
	default:
		return role, nil
	}
}

// userNamed returns the user that a request is about. Only administrators can name other users.
func (c *caller) userNamed(name string) (string, error) {
	if name != "" && name != c.user.Name && c.rights.cluster != cairn.UserAdmin {
		return "", fmt.Errorf("user %s: only an administrator can name another user: %w", shown(name), cairn.ErrDenied)
	}
	return cmp.Or(name, c.user.Name), nil
}

// usersListed is userNamed for a list. It returns "" for all users.
func (c *caller) usersListed(v *fsm.View, name string) (string, error) {
	user, err := c.userNamed(name)
	switch {
	case err != nil || user == "*":
		return "", err
	case v.User(user) == nil:
		return "", fmt.Errorf("user %s: %w", shown(user), cairn.ErrNotFound)
	}
	return user, nil
}

// manages reports whether the caller may list and delete the token. A narrowed caller must not be
// able to revoke a stronger one.
func (c *caller) manages(t *cairn.APIToken) bool {
	if c.rights.cluster == cairn.UserAdmin {
		return true
	}
	isWithin := (!c.isConfined || t.Project == c.rights.home) && rank[t.Role] <= rank[c.rights.narrow("", t.Project).highest()]
	return t.User == c.user.Name && (c.claim.isCertificate() || t.ID == c.claim.token || isWithin)
}

// ListTokens is described in the proto file.
func (s *tokenService) ListTokens(ctx context.Context, req *pb.ListTokensRequest) (*pb.ListTokensResponse, error) {
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	user, err := callerOf(ctx).usersListed(v, req.GetUser())
	if err != nil {
		return nil, err
	}
	tokens, next, err := page(filter(v.APITokens(user), callerOf(ctx).manages), req.GetPageSize(), req.GetPageToken(),
		func(t *cairn.APIToken) string { return t.User + "\x00" + t.Name }, tokenPB)
	return &pb.ListTokensResponse{Tokens: tokens, NextPageToken: next}, err
}

// DeleteToken is described in the proto file.
func (s *tokenService) DeleteToken(ctx context.Context, req *pb.DeleteTokenRequest) (*pb.DeleteTokenResponse, error) {
	who, name := callerOf(ctx), req.GetName()
	user, err := who.userNamed(req.GetUser())
	switch {
	case err != nil:
		return nil, err
	case name == "":
		return nil, fmt.Errorf("token: name or ID is missing: %w", cairn.ErrInvalid)
	case isBearer(name): // the error below would repeat it
		return nil, fmt.Errorf("token: want its name or ID, not its secret: %w", cairn.ErrInvalid)
	}
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			token := v.APIToken(cairn.TokenID(strings.ToLower(name)))
			for other := range v.APITokens(user) {
				if other.Name == name {
					token = other
				}
			}
			if token == nil || !who.manages(token) {
				return nil, fmt.Errorf("token %s: %w", shown(name), cairn.ErrNotFound)
			}
			return &fsm.DeleteAPIToken{ID: token.ID}, nil
		},
		again: func(id string) fsm.Command { return &fsm.DeleteAPIToken{ID: cairn.TokenID(id)} },
	})
	return &pb.DeleteTokenResponse{Id: out.id}, err
}

func tokenPB(t *cairn.APIToken) *pb.ApiToken {
	return &pb.ApiToken{
		Id: string(t.ID), Name: t.Name, User: t.User, Role: string(t.Role), Project: string(t.Project), Parent: string(t.Parent),
		ExpiresAt: timestamp(t.ExpiresAt), CreatedAt: timestamp(t.CreatedAt),
	}
}
