package server

import (
	"context"
	"crypto/x509"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type userService struct {
	pb.UnimplementedUserServiceServer
	*Server
}

const (
	day            = 24 * time.Hour
	defaultUserTTL = 365 * day
	maxUserTTL     = 3650 * day
)

// parseUser validates the name, role and project of a new user.
func parseUser(u *pb.User) (cairn.User, error) {
	user := cairn.User{Name: u.GetName(), Role: cairn.UserRole(u.GetRole()), Project: cairn.ProjectID(u.GetProject())}
	if err := cairn.CheckName("user", user.Name); err != nil {
		return user, err
	}
	if roleRank[user.Role] == 0 {
		return user, fmt.Errorf("role %s: want admin, operator, member or reader: %w", quoteTruncated(u.GetRole()), cairn.ErrInvalid)
	}
	switch {
	case user.Project != "":
		if user.Role != cairn.UserMember && user.Role != cairn.UserReader {
			return user, fmt.Errorf("user %s: role %s applies to all projects; omit the project: %w", user.Name, user.Role, cairn.ErrInvalid)
		}
		return user, cairn.CheckName("project", u.GetProject())
	case user.Role == cairn.UserMember:
		return user, fmt.Errorf("user %s: a member needs a project: %w", user.Name, cairn.ErrInvalid)
	}
	return user, nil
}

// CreateUser creates a user and issues a client certificate for the request's CSR.
func (s *userService) CreateUser(ctx context.Context, req *pb.CreateUserRequest) (*pb.CreateUserResponse, error) {
	user, err := parseUser(req.GetUser())
	if err != nil {
		return nil, err
	}
	ttl, err := parseTTL("certificate lifetime in days", req.GetTtlDays(), day, defaultUserTTL, maxUserTTL)
	if err != nil {
		return nil, err
	}
	if err := checkCSR(req.GetCsr()); err != nil {
		return nil, err
	}
	if req.GetMutation().GetDryRun() {
		user.Serial, user.ExpiresAt = "0", s.cfg.Now().Add(ttl).UnixNano()
		_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.CreateUser{User: user}))
		return &pb.CreateUserResponse{User: userPB(&user), Ca: s.authorityPEM()}, err
	}
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	certificate, err := s.cfg.Authority.IssueUser(ctx, meta, user.Name, user.Role, user.Project, req.GetCsr(), ttl)
	if err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	v, err := s.viewAtIndex(ctx, latestIndex)
	if err != nil {
		return nil, err
	}
	row := v.User(user.Name)
	if row == nil {
		return nil, objectDeletedError(cairn.KindUser, user.Name)
	}
	return &pb.CreateUserResponse{User: userPB(row), Certificate: string(certificate), Ca: s.authorityPEM()}, nil
}

// checkCSR rejects a certificate signing request that is malformed or has an invalid signature.
// Names in the CSR are ignored: the certificate gets its identity from the API request.
func checkCSR(der []byte) error {
	csr, err := x509.ParseCertificateRequest(der)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return fmt.Errorf("certificate signing request: %v: %w", err, cairn.ErrInvalid)
	}
	return nil
}

// ListUsers returns all users.
func (s *userService) ListUsers(ctx context.Context, req *pb.ListUsersRequest) (*pb.ListUsersResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.ListUsersResponse{}
	for u := range v.Users() {
		user := userPB(u)
		user.Roles = rightsOf(v, u).grantsPB(u.Name)
		response.Users = append(response.Users, user)
	}
	return response, nil
}

// CreateLogin returns a link that logs the caller in to the console.
func (s *userService) CreateLogin(ctx context.Context, _ *pb.CreateLoginRequest) (*pb.CreateLoginResponse, error) {
	who := callerOf(ctx).claim
	url, expiresAt, err := s.cfg.Login(who.user, who.serial)
	if err != nil {
		return nil, err
	}
	return &pb.CreateLoginResponse{Url: url, ExpiresAt: formatTimestamp(expiresAt.UnixNano())}, nil
}

// DeleteUser deletes a user, which revokes the user's credentials.
func (s *userService) DeleteUser(ctx context.Context, req *pb.DeleteUserRequest) (*pb.DeleteUserResponse, error) {
	if req.GetName() == "" {
		return nil, fmt.Errorf("user: name is missing: %w", cairn.ErrInvalid)
	}
	v := s.cfg.State.View()
	notes := append(endedRuleNotes(v, req.GetName()), separateRuleNotes(v, req.GetName(), "")...)
	_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.DeleteUser{Name: req.GetName()}))
	return &pb.DeleteUserResponse{Notes: notes}, err
}
