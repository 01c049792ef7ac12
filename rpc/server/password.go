package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// ResetPassword replaces the password in a user's access rule, and returns the new password.
func (s *accessService) ResetPassword(ctx context.Context, req *pb.ResetPasswordRequest) (*pb.ResetPasswordResponse, error) {
	user, err := parseAccessRuleClient(cairn.AccessUser, req.GetUser())
	if err != nil {
		return nil, err
	}
	mutation, password := ensureIdempotencyToken(req.GetMutation()), ""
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
			return &fsm.ResetPassword{Rule: rule.ID, Secret: rule.Secret}, nil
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
