package server

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type accessService struct {
	pb.UnimplementedAccessServiceServer
	*Server
}

// accessTarget is the object that access rules apply to: a share or one of its snapshots.
type accessTarget struct {
	share    cairn.ShareID
	snapshot cairn.SnapshotID // empty if the target is the share itself
}

func (c *caller) findAccessTarget(v *fsm.View, t *pb.AccessTarget) (accessTarget, error) {
	share, err := c.findShare(v, t.GetShare(), t.GetProject())
	if err != nil {
		return accessTarget{}, err
	}
	if t.GetSnapshot() == "" {
		return accessTarget{share: share.ID}, nil
	}
	snap, err := c.findSnapshot(v, t.GetSnapshot(), string(share.ID), "")
	if err != nil {
		return accessTarget{}, err
	}
	return accessTarget{share.ID, snap.ID}, nil
}

// derivePassword returns the 160-bit password for a user's access rule, and the salted hash to
// store. The result depends only on the cluster's key and the request. A retry therefore gets the
// same password on any node, although the password is never stored.
func (s *Server) derivePassword(token string, target accessTarget, who string) (string, cairn.Secret) {
	derive := func(purpose string) []byte {
		mac := hmac.New(sha256.New, s.cfg.PasswordKey())
		mac.Write([]byte(strings.Join([]string{purpose, token, string(target.share), string(target.snapshot), who}, "\x00")))
		return mac.Sum(nil)
	}
	password := base32.StdEncoding.EncodeToString(derive("access")[:20])
	return password, cairn.HashSecret(derive("access-salt")[:16], password)
}

// ensureIdempotencyToken returns m, with a generated idempotency token if the caller sent none.
// Without a token, two different requests would derive the same password.
func ensureIdempotencyToken(m *pb.Mutation) *pb.Mutation {
	if m.GetToken() != "" {
		return m
	}
	return &pb.Mutation{Token: newID(), DryRun: m.GetDryRun()}
}

// AllowAccess adds an access rule, or changes the level of an existing one.
func (s *accessService) AllowAccess(ctx context.Context, req *pb.AllowAccessRequest) (*pb.AllowAccessResponse, error) {
	rule, err := parseAccessRule(req.GetKind(), req.GetWho(), req.GetLevel(), req.GetTarget().GetSnapshot() != "")
	if err = cmp.Or(err, checkDetails("", "", req.GetMetadata(), req.GetAnnotations())); err != nil {
		return nil, err
	}
	rule.Metadata, rule.Annotations = nilIfEmpty(req.GetMetadata()), nilIfEmpty(req.GetAnnotations())
	caller, mutation := callerOf(ctx), ensureIdempotencyToken(req.GetMutation())
	var target accessTarget
	password := req.GetPassword()
	rule.ID = cairn.RuleID(newID())
	out, err := s.commitMutation(ctx, change{
		mutation: mutation,
		build: func(v *fsm.View) (fsm.Command, error) {
			if target, err = caller.findAccessTarget(v, req.GetTarget()); err != nil {
				return nil, err
			}
			password = s.setRuleTargetAndSecret(&rule, mutation, target, v.Share(target.share).Protocol)
			if req.GetPassword() != "" {
				password = req.GetPassword()
				if err := cmp.Or(s.setChosenPassword(v, &rule, password), checkNoOtherPassword(v, &rule, password)); err != nil {
					return nil, err
				}
			}
			return &fsm.AllowAccess{Rule: rule, Exclusive: req.GetExclusive()}, checkDomainRules(v, target, grantedRules(v, target), rule)
		},
		replay: func(string) fsm.Command { return &fsm.AllowAccess{Rule: rule} },
	})
	if err != nil {
		return nil, err
	}
	response := &pb.AllowAccessResponse{Event: out.view.LastEvent(), Task: out.taskPB()}
	row := out.view.Rule(cairn.RuleID(out.id))
	switch {
	case row == nil && out.isDryRun:
		rule.CreatedAt = s.nowNanos()
		row = &rule
	case row == nil:
		return nil, objectDeletedError(cairn.KindRule, out.id)
	case out.isDryRun:
		changed := *row
		changed.IsAdmin, changed.HasHome = rule.IsAdmin, rule.HasHome
		changed.Level, changed.Metadata, changed.Annotations = rule.Level, updatedPairs(row.Metadata, rule.Metadata, nil), updatedPairs(row.Annotations, rule.Annotations, nil)
		row = &changed
	case row.Secret.Matches(password):
		response.Password = newPasswordPB(row, password)
	case req.GetPassword() != "":
		return nil, fmt.Errorf("user %s: has access, but another request has set the password; reset it: %w", row.Who, cairn.ErrStale)
	}
	response.Rule, response.Notes = rulePB(row), ruleNotes(out.view, grantedRules(out.view, accessTarget{row.Share, row.Snapshot}), *row)
	return response, nil
}

// setRuleTargetAndSecret sets the share and snapshot to which an access rule applies. If the rule
// grants access to a user, it also sets the rule's secret and returns the password.
func (s *Server) setRuleTargetAndSecret(rule *cairn.AccessRule, m *pb.Mutation, target accessTarget, protocol cairn.Protocol) (password string) {
	rule.Share, rule.Snapshot = target.share, target.snapshot
	if rule.Kind != cairn.AccessUser {
		return ""
	}
	password, rule.Secret = s.derivePassword(m.GetToken(), target, rule.Who)
	if salt := rule.Secret.Salt; protocol.Traits().Logins {
		password = cairn.LoginPassword(s.cfg.AttachmentKey, salt)
		rule.Secret = cairn.HashSecret(salt, password)
	}
	return password
}

// newPasswordPB returns the login name and password of a rule's user.
func newPasswordPB(rule *cairn.AccessRule, password string) *pb.NewPassword {
	return &pb.NewPassword{Who: cmp.Or(rule.Initiator, rule.Who), Password: password}
}

// DenyAccess removes an access rule.
func (s *accessService) DenyAccess(ctx context.Context, req *pb.DenyAccessRequest) (*pb.DenyAccessResponse, error) {
	caller := callerOf(ctx)
	who := req.GetWho()
	if req.GetRule() == "" {
		var err error
		if who, err = parseAccessRuleClient(cairn.AccessKind(req.GetKind()), who); err != nil {
			return nil, err
		}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			target, err := caller.findAccessTarget(v, req.GetTarget())
			if err != nil {
				return nil, err
			}
			rule := findAccessRule(v, target, req.GetRule(), req.GetKind(), who)
			if rule == nil {
				return nil, fmt.Errorf("access rule %s: does not exist: %w", quoteTruncated(strings.TrimSpace(req.GetRule()+" "+req.GetKind()+" "+who)), cairn.ErrNotFound)
			}
			return &fsm.DenyAccess{Rule: rule.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DenyAccess{Rule: cairn.RuleID(id)} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.DenyAccessResponse{Id: out.id, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

func findAccessRule(v *fsm.View, target accessTarget, id, kind, who string) *cairn.AccessRule {
	for rule := range v.RulesOf(target.share, target.snapshot) {
		if id != "" && string(rule.ID) == id || id == "" && string(rule.Kind) == kind && rule.Who == who {
			return rule
		}
	}
	return nil
}

// SetAccess replaces all access rules of a share or snapshot.
func (s *accessService) SetAccess(ctx context.Context, req *pb.SetAccessRequest) (*pb.SetAccessResponse, error) {
	rules, err := parseAccessRules(req)
	if err != nil {
		return nil, err
	}
	caller, mutation := callerOf(ctx), ensureIdempotencyToken(req.GetMutation())
	var target accessTarget
	passwords := map[string]string{}
	out, err := s.commitMutation(ctx, change{
		mutation: mutation,
		build: func(v *fsm.View) (fsm.Command, error) {
			if target, err = caller.findAccessTarget(v, req.GetTarget()); err != nil {
				return nil, err
			}
			for i := range rules {
				if password := s.setRuleTargetAndSecret(&rules[i], mutation, target, v.Share(target.share).Protocol); password != "" {
					passwords[rules[i].Who] = password
				}
			}
			return &fsm.SetAccess{Share: target.share, Snapshot: target.snapshot, Rules: rules}, checkDomainRules(v, target, nil, rules...)
		},
		replay: func(string) fsm.Command { return &fsm.SetAccess{Share: target.share, Snapshot: target.snapshot} },
	})
	if err != nil {
		return nil, err
	}
	response := &pb.SetAccessResponse{Event: out.view.LastEvent(), Task: out.taskPB(), Notes: ruleNotes(out.view, nil, rules...)}
	if out.isDryRun {
		response.Rules = previewAccessRules(out.view, target, rules)
		return response, nil
	}
	response.Rules = rulesPB(out.view, target.share, target.snapshot)
	for row := range out.view.RulesOf(target.share, target.snapshot) {
		if password := passwords[row.Who]; row.Kind == cairn.AccessUser && row.Secret.Matches(password) {
			response.Passwords = append(response.Passwords, newPasswordPB(row, password))
		}
	}
	return response, nil
}

func parseAccessRules(req *pb.SetAccessRequest) ([]cairn.AccessRule, error) {
	if len(req.GetRules()) > maxRules {
		return nil, fmt.Errorf("access: %d rules, at most %d are allowed: %w", len(req.GetRules()), maxRules, cairn.ErrInvalid)
	}
	rules := make([]cairn.AccessRule, 0, len(req.GetRules()))
	for _, r := range req.GetRules() {
		level := r.GetLevel()
		if level == string(cairn.AccessRW) {
			level = cmp.Or(r.GetRole(), level)
		}
		rule, err := parseAccessRule(r.GetKind(), r.GetWho(), level, req.GetTarget().GetSnapshot() != "")
		if err != nil {
			return nil, err
		}
		rule.ID = cairn.RuleID(newID())
		rules = append(rules, rule)
	}
	return rules, nil
}

// previewAccessRules returns the rules that a dry run of SetAccess reports. Rules that already
// exist keep their IDs.
func previewAccessRules(v *fsm.View, target accessTarget, rules []cairn.AccessRule) []*pb.AccessRule {
	var out []*pb.AccessRule
	for i := range rules {
		response := rulePB(&rules[i])
		if old := findAccessRule(v, target, "", string(rules[i].Kind), rules[i].Who); old != nil {
			response.Id, response.State, response.CreatedAt = string(old.ID), string(old.State), formatTimestamp(old.CreatedAt)
		}
		out = append(out, response)
	}
	return out
}

// ListAccess returns the access rules of a share or snapshot.
func (s *accessService) ListAccess(ctx context.Context, req *pb.ListAccessRequest) (*pb.ListAccessResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	target, err := callerOf(ctx).findAccessTarget(v, req.GetTarget())
	if err != nil {
		return nil, err
	}
	return &pb.ListAccessResponse{Rules: rulesPB(v, target.share, target.snapshot)}, nil
}

// findRuleByID finds an access rule or an attachment of a share that the caller may see.
func (c *caller) findRuleByID(v *fsm.View, id string) (*cairn.AccessRule, error) {
	if rule := v.Rule(cairn.RuleID(strings.ToLower(id))); rule != nil && rule.Kind != cairn.AccessMember && c.canFindShare(v.Share(rule.Share)) {
		return rule, nil
	}
	return nil, fmt.Errorf("access rule %s: %w", quoteTruncated(id), cairn.ErrNotFound)
}

// GetAccess returns one access rule.
func (s *accessService) GetAccess(ctx context.Context, req *pb.GetAccessRequest) (*pb.GetAccessResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	rule, err := callerOf(ctx).findRuleByID(v, req.GetRule())
	if err != nil {
		return nil, err
	}
	target := &pb.AccessTarget{Share: string(rule.Share), Snapshot: string(rule.Snapshot), Project: string(v.Share(rule.Share).Project)}
	return &pb.GetAccessResponse{Rule: rulePB(rule), Target: target}, nil
}

// UpdateAccess changes the metadata of an access rule.
func (s *accessService) UpdateAccess(ctx context.Context, req *pb.UpdateAccessRequest) (*pb.UpdateAccessResponse, error) {
	if err := checkPairsUpdate("metadata", req.GetSetMetadata(), req.GetRemoveMetadata()); err != nil {
		return nil, err
	}
	cmd := &fsm.UpdateAccess{Rule: cairn.RuleID(strings.ToLower(req.GetRule())), SetMetadata: req.GetSetMetadata(), RemoveMetadata: req.GetRemoveMetadata()}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			_, err := callerOf(ctx).findRuleByID(v, req.GetRule())
			return cmd, err
		},
		replay: func(string) fsm.Command { return cmd },
	})
	if err != nil {
		return nil, err
	}
	row := out.view.Rule(cmd.Rule)
	if row == nil {
		return nil, objectDeletedError(cairn.KindRule, out.id)
	}
	rule := rulePB(row)
	if out.isDryRun {
		rule.Metadata = updatedPairs(row.Metadata, cmd.SetMetadata, cmd.RemoveMetadata)
	}
	return &pb.UpdateAccessResponse{Rule: rule}, nil
}
