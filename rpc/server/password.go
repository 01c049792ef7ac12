package server

import (
	"context"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ResetPassword replaces the password in a user's access rule, and returns the new password.
func (s *accessService) ResetPassword(ctx context.Context, req *pb.ResetPasswordRequest) (*pb.ResetPasswordResponse, error) {
	user, err := parseAccessRuleClient(cairn.AccessUser, req.GetUser())
	if err != nil {
		return nil, err
	}
	mutation, password := ensureIdempotencyToken(req.GetMutation()), req.GetPassword()
	out, err := s.commitMutation(ctx, change{
		mutation: mutation,
		build: func(v *fsm.View) (fsm.Command, error) {
			target, err := callerOf(ctx).findAccessTarget(v, req.GetTarget())
			if err != nil {
				return nil, err
			}
			share, old := v.Share(target.share), findAccessRule(v, target, "", string(cairn.AccessUser), user)
			if old == nil || old.State.Denied() {
				return nil, cairn.CauseNoRule.Wrap(fmt.Errorf("%s: user %s has no access rule; add one first: %w", share.Ref(), quoteTruncated(user), cairn.ErrNotFound))
			}
			rule := *old
			password = s.setRuleTargetAndSecret(&rule, mutation, target, share.Protocol)
			if req.GetPassword() != "" {
				password, err = req.GetPassword(), s.setChosenPassword(v, &rule, req.GetPassword())
			}
			return &fsm.ResetPassword{Rule: rule.ID, Secret: rule.Secret}, err
		},
		replay: func(id string) fsm.Command { return &fsm.ResetPassword{Rule: cairn.RuleID(id)} },
	})
	if err != nil {
		return nil, err
	}
	rule := out.view.Rule(cairn.RuleID(out.id))
	if rule == nil {
		return nil, objectDeletedError(cairn.KindRule, out.id)
	}
	response := &pb.ResetPasswordResponse{Targets: passwordTargets(out.view, rule), Event: out.view.LastEvent(), Task: out.taskPB()}
	switch {
	case out.isDryRun:
	case rule.Secret.Matches(password):
		response.Password = newPasswordPB(rule, password)
	default:
		return nil, fmt.Errorf("user %s: another request has replaced the new password already: %w", quoteTruncated(user), cairn.ErrStale)
	}
	return response, nil
}

// Limits of a password that the user chooses, in characters. Windows' dialogs accept 127.
const (
	minChosenPassword = 12
	maxChosenPassword = 127
)

// setChosenPassword replaces a rule's generated secret. Its errors never quote the password.
func (s *Server) setChosenPassword(v *fsm.View, rule *cairn.AccessRule, password string) (err error) {
	// Check this before any comparison, or a member could test guesses.
	if user := joinedAccountOf(v, rule); user != "" {
		return fsm.JoinedLoginError(rule.Who, user)
	}
	switch length := utf8.RuneCountInString(password); {
	case rule.Kind != cairn.AccessUser:
		return fmt.Errorf("password: is only for rules of kind user, not %s: %w", rule.Kind, cairn.ErrInvalid)
	case length < minChosenPassword || length > maxChosenPassword || strings.ContainsFunc(password, unicode.IsControl):
		return fmt.Errorf("password: want %d to %d characters, without control characters: %w", minChosenPassword, maxChosenPassword, cairn.ErrInvalid)
	case !v.Share(rule.Share).Protocol.Traits().Logins:
		rule.Secret = cairn.HashSecret(rule.Secret.Salt, password)
		return nil
	case v.CommandVersion() < fsm.ChosenLoginsVersion:
		return fmt.Errorf("password: can be chosen for SMB when every node is upgraded: %w", cairn.ErrNotSupported)
	}
	rule.Secret, err = seal.Key(s.cfg.AttachmentKey).NewLoginSecret(rule.Who, password)
	return err
}

// checkNoOtherPassword rejects a new rule whose user would keep a different password.
func checkNoOtherPassword(v *fsm.View, rule *cairn.AccessRule, password string) error {
	share := v.Share(rule.Share)
	others := v.RulesOf(rule.Share, rule.Snapshot)
	if share.Protocol.Traits().Logins {
		others = v.RulesOfLogin(share.Project, rule.Who)
	}
	for other := range others {
		if other.Kind == rule.Kind && other.Who == rule.Who && !other.State.Denied() && !other.Secret.Matches(password) {
			return fmt.Errorf("user %s: already has another password for %s; omit the password, or reset it there: %w", rule.Who, v.Share(other.Share).Ref(), cairn.ErrExists)
		}
	}
	return nil
}

// passwordTargets lists the shares and snapshots to which a rule's password gives access. It omits
// shares in the recycle bin, because no node serves them.
func passwordTargets(v *fsm.View, rule *cairn.AccessRule) []*pb.AccessTarget {
	project := v.Share(rule.Share).Project
	targetOf := func(r *cairn.AccessRule) *pb.AccessTarget {
		return &pb.AccessTarget{Share: string(r.Share), Snapshot: string(r.Snapshot), Project: string(project)}
	}
	targets := []*pb.AccessTarget{targetOf(rule)}
	if rule.Initiator == "" {
		return targets
	}
	for other := range v.RulesOfLogin(project, rule.Who) {
		if other.ID != rule.ID && !v.Share(other.Share).Deleted() {
			targets = append(targets, targetOf(other))
		}
	}
	return targets
}
