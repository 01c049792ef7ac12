package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server/internal/password"
)

type accountService struct {
	pb.UnimplementedAccountServiceServer
	*Server
}

// randomName returns a name for a user or project, in the form of Keystone's IDs.
func randomName() string { return strings.ReplaceAll(uuid.NewString(), "-", "") }

// checkProfile limits the free text of a user, project or API token, so that oversized values never
// reach the Raft log. project may be empty.
func checkProfile(displayName, description, project string) error {
	if project != "" {
		if err := cairn.CheckName("project", project); err != nil {
			return err
		}
	}
	return cmp.Or(checkShortText("name", displayName), checkDescription(description))
}

func checkShortText(what, text string) error {
	if len(text) > cairn.MaxNameLength {
		return fmt.Errorf("%s: has %d bytes, at most %d are allowed: %w", what, len(text), cairn.MaxNameLength, cairn.ErrInvalid)
	}
	return nil
}

// hashOptionalPassword returns "" for an empty password, which allows no login.
func (s *Server) hashOptionalPassword(ctx context.Context, text string) (string, error) {
	if text == "" {
		return "", nil
	}
	return s.hashNewPassword(ctx, text)
}

// hashNewPassword enforces the cluster's minimum length. Logins do not, so old passwords stay valid.
func (s *Server) hashNewPassword(ctx context.Context, text string) (string, error) {
	if c := s.cfg.State.View().Cluster(); c != nil && int64(utf8.RuneCountInString(text)) < c.MinPasswordLength {
		return "", fmt.Errorf("password: is too short; choose one with at least %d characters: %w", c.MinPasswordLength, cairn.ErrInvalid)
	}
	return s.passwords.Hash(ctx, text)
}

// CreateAccount creates a user who has no certificate.
func (s *accountService) CreateAccount(ctx context.Context, req *pb.CreateAccountRequest) (*pb.CreateAccountResponse, error) {
	u := req.GetUser()
	if err := cmp.Or(checkProfile(u.GetDisplayName(), u.GetDescription(), u.GetDefaultProject()), checkShortText("email", u.GetEmail())); err != nil {
		return nil, err
	}
	hash, err := s.hashOptionalPassword(ctx, req.GetPassword())
	if err != nil {
		return nil, err
	}
	cmd := &fsm.CreateAccount{Fallback: randomName(), IsSamePerson: req.GetSamePerson(), NeedsLogin: req.GetNeedsLogin(), Account: cairn.Account{
		DisplayName: u.GetDisplayName(), Description: u.GetDescription(), Email: u.GetEmail(),
		DefaultProject: cairn.ProjectID(u.GetDefaultProject()), Disabled: u.GetDisabled(), Password: hash,
	}}
	user, err := s.commitAccount(ctx, req.GetMutation(), cmd, req.GetPassword())
	return &pb.CreateAccountResponse{User: user}, err
}

// UpdateAccount changes a user's profile or password.
func (s *accountService) UpdateAccount(ctx context.Context, req *pb.UpdateAccountRequest) (*pb.UpdateAccountResponse, error) {
	err := cmp.Or(cairn.CheckName("user", req.GetUser()), checkShortText("email", req.GetEmail()),
		checkProfile(req.GetDisplayName(), req.GetDescription(), req.GetDefaultProject()))
	if err != nil {
		return nil, err
	}
	cmd := &fsm.UpdateAccount{
		User: req.GetUser(), DisplayName: req.DisplayName, Description: req.Description, Email: req.Email,
		DefaultProject: (*cairn.ProjectID)(req.DefaultProject), Disabled: req.Disabled,
	}
	if cmd.JoinProjects, err = parseJoinProjects(req); err != nil {
		return nil, err
	}
	if req.Password != nil {
		hash, err := s.hashOptionalPassword(ctx, req.GetPassword())
		if err != nil {
			return nil, err
		}
		cmd.Password = &hash
	}
	user, err := s.commitAccount(ctx, req.GetMutation(), cmd, req.GetPassword())
	response := &pb.UpdateAccountResponse{User: user, JoinedProjects: req.GetJoinProjects()}
	if err == nil && req.GetDisabled() {
		response.Notes = separateRuleNotes(s.cfg.State.View(), cmd.User, "")
	}
	return response, err
}

// SetPassword sets the password of a user.
func (s *accountService) SetPassword(ctx context.Context, req *pb.SetPasswordRequest) (*pb.SetPasswordResponse, error) {
	who := callerOf(ctx)
	name, err := who.resolveUser(req.GetUser())
	if err := cmp.Or(err, cairn.CheckName("user", name)); err != nil {
		return nil, err
	}
	cmd := &fsm.UpdateAccount{User: name}
	if req.GetOldPassword() != "" || who.rights.cluster != cairn.UserAdmin {
		v, err := s.viewForRead(ctx, nil)
		if err != nil {
			return nil, err
		}
		if user := v.User(name); user != nil {
			cmd.OldPassword = user.Account.Password
		}
		attempt := password.Attempt{User: Named{ID: name}.key(), Address: who.address}
		if err := s.passwords.Check(ctx, attempt, cmd.OldPassword, req.GetOldPassword()); err != nil {
			return nil, err
		}
	}
	hash, err := s.hashNewPassword(ctx, req.GetPassword())
	if err != nil {
		return nil, err
	}
	cmd.Password = &hash
	_, err = s.commitAccount(ctx, req.GetMutation(), cmd, req.GetPassword())
	return &pb.SetPasswordResponse{}, err
}

// commitAccount commits a command that returns the name of a user. It checks the caller again,
// because hashing may have waited for long. newPassword is empty unless the command sets one.
func (s *Server) commitAccount(ctx context.Context, m *pb.Mutation, cmd fsm.Command, newPassword string) (*pb.Account, error) {
	out, err := s.commitMutation(ctx, change{
		mutation: m,
		build: func(v *fsm.View) (fsm.Command, error) {
			return cmd, cmp.Or(callerOf(ctx).recheckRights(v, s.nowNanos()), s.addNTHash(v, cmd, newPassword))
		},
		replay: func(string) fsm.Command { return cmd },
	})
	if err != nil || out.isDryRun {
		return &pb.Account{Name: out.id}, err
	}
	user := out.view.User(out.id)
	if user == nil {
		return nil, objectDeletedError(cairn.KindUser, out.id)
	}
	return accountPB(out.view, user), nil
}

// GetAccount returns a user.
func (s *accountService) GetAccount(ctx context.Context, req *pb.GetAccountRequest) (*pb.GetAccountResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	who := callerOf(ctx)
	name, err := who.resolveUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	user := v.User(name)
	if user == nil {
		return nil, fmt.Errorf("user %s: %w", quoteTruncated(name), cairn.ErrNotFound)
	}
	account := accountPB(v, user)
	if who.isConfined {
		// Hide the user's other projects from a credential that is confined to one.
		account.Roles, account.DefaultProject = who.rights.grantsPB(name), ""
	}
	return &pb.GetAccountResponse{User: account}, nil
}

// ListAccounts returns a page of all users.
func (s *accountService) ListAccounts(ctx context.Context, req *pb.ListAccountsRequest) (*pb.ListAccountsResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	users, next, err := paginate(v.Users(), req.GetPageSize(), req.GetPageToken(),
		func(u *cairn.User) string { return u.Name }, func(u *cairn.User) *pb.Account { return accountPB(v, u) })
	return &pb.ListAccountsResponse{Users: users, NextPageToken: next}, err
}

func accountPB(v *fsm.View, u *cairn.User) *pb.Account {
	account := &pb.Account{
		Name: u.Name, DisplayName: u.DisplayName(), Description: u.Account.Description, Email: u.Account.Email,
		DefaultProject: string(cmp.Or(u.Account.DefaultProject, u.Project)), Disabled: u.Account.Disabled, HasPassword: u.Account.Password != "",
	}
	if u.Role != "" {
		account.Roles = append(account.Roles, &pb.Grant{User: u.Name, Project: string(u.Project), Role: string(u.Role)})
	}
	for grant := range v.Grants(u.Name) {
		for _, role := range grant.Roles() {
			account.Roles = append(account.Roles, &pb.Grant{User: u.Name, Project: string(grant.Project), Role: string(role)})
		}
	}
	return account
}

func parseAssignment(g *pb.Grant) (*fsm.AssignRole, error) {
	cmd := &fsm.AssignRole{User: g.GetUser(), Project: cairn.ProjectID(g.GetProject()), Role: cairn.UserRole(g.GetRole())}
	if roleRank[cmd.Role] == 0 {
		return nil, fmt.Errorf("role %s: want admin, member or reader: %w", quoteTruncated(g.GetRole()), cairn.ErrInvalid)
	}
	return cmd, cmp.Or(cairn.CheckName("user", cmd.User), checkProfile("", "", g.GetProject()))
}

// AssignRole adds a role to those of a user.
func (s *accountService) AssignRole(ctx context.Context, req *pb.AssignRoleRequest) (*pb.AssignRoleResponse, error) {
	cmd, err := parseAssignment(req.GetGrant())
	if err == nil {
		_, err = s.commitMutation(ctx, changeFromCommand(req.GetMutation(), cmd))
	}
	return &pb.AssignRoleResponse{}, err
}

// UnassignRole removes one role of a user.
func (s *accountService) UnassignRole(ctx context.Context, req *pb.UnassignRoleRequest) (*pb.UnassignRoleResponse, error) {
	cmd, err := parseAssignment(req.GetGrant())
	if err == nil {
		_, err = s.commitMutation(ctx, changeFromCommand(req.GetMutation(), (*fsm.UnassignRole)(cmd)))
	}
	return &pb.UnassignRoleResponse{}, err
}

// RevokeSession ends a session before it expires.
func (s *accountService) RevokeSession(ctx context.Context, req *pb.RevokeSessionRequest) (*pb.RevokeSessionResponse, error) {
	t, ok := s.openTicket(req.GetSecret())
	if !ok {
		return nil, fmt.Errorf("session: %w", cairn.ErrNotFound)
	}
	if _, err := callerOf(ctx).resolveUser(t.User); err != nil {
		return nil, err
	}
	id, _, _ := strings.Cut(t.IDs, sessionIDSeparator)
	_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.RevokeSession{User: t.User, ID: id, ExpiresAt: t.ExpiresAt}))
	return &pb.RevokeSessionResponse{}, err
}
