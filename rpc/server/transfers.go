package server

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Default and maximum lifetime of a transfer key. Another project presents this key to take
// ownership of a share.
const (
	defaultOfferTTL = day
	maxOfferTTL     = 30 * day
)

// OfferShare offers a share to another project, or withdraws the offer. The returned key consists
// of the share's ID and a password. The cluster stores only the password's hash.
func (s *shareService) OfferShare(ctx context.Context, req *pb.OfferShareRequest) (*pb.OfferShareResponse, error) {
	ttl, err := parseTTL("key lifetime in seconds", req.GetTtlSeconds(), time.Second, defaultOfferTTL, maxOfferTTL)
	if err != nil {
		return nil, err
	}
	mutation, password, offer := ensureIdempotencyToken(req.GetMutation()), "", cairn.Offer{}
	command := func(id cairn.ShareID) fsm.Command { return &fsm.OfferShare{ID: id, Offer: offer} }
	out, _, err := s.commitShareCommand(ctx, mutation, req.GetShare(), req.GetProject(),
		func(_ *fsm.View, share *cairn.Share) (fsm.Command, error) {
			if !req.GetWithdraw() {
				password, offer.Secret = s.derivePassword(mutation.GetToken(), accessTarget{share: share.ID}, "offer")
				offer.Until = s.cfg.Now().Add(ttl).UnixNano()
			}
			return command(share.ID), nil
		}, command)
	if err != nil || req.GetWithdraw() {
		return &pb.OfferShareResponse{}, err
	}
	if out.isDryRun {
		return &pb.OfferShareResponse{ExpiresAt: formatTimestamp(offer.Until)}, nil
	}
	share := out.view.Share(cairn.ShareID(out.id))
	if share == nil || !share.Offer.Secret.Matches(password) {
		return nil, objectDeletedError(cairn.KindShare, out.id)
	}
	return &pb.OfferShareResponse{Key: string(share.ID) + "." + password, ExpiresAt: formatTimestamp(share.Offer.Until)}, nil
}

// AcceptShare transfers an offered share to the caller's project.
func (s *shareService) AcceptShare(ctx context.Context, req *pb.AcceptShareRequest) (*pb.AcceptShareResponse, error) {
	id, password, ok := strings.Cut(strings.TrimSpace(req.GetKey()), ".")
	if !ok || !isID(id) {
		return nil, cairn.CauseTransferKey.Wrap(fmt.Errorf("key: want the one that was returned when the transfer was offered: %w", cairn.ErrInvalid))
	}
	project, err := callerOf(ctx).resolveProject(req.GetProject())
	if err != nil {
		return nil, err
	}
	if req.GetName() != "" {
		if err := checkName(cairn.KindShare, req.GetName()); err != nil {
			return nil, err
		}
	}
	mutation, passwords := ensureIdempotencyToken(req.GetMutation()), map[string]string{}
	command := func(v *fsm.View) fsm.Command {
		c := &fsm.AcceptShare{ID: cairn.ShareID(strings.ToLower(id)), Project: project, Name: req.GetName(), Closed: req.GetCloseAccess()}
		if share := v.Share(c.ID); share != nil && len(share.Offer.Secret.Salt) > 0 {
			c.Hash = cairn.HashSecret(share.Offer.Secret.Salt, password).Hash
		}
		c.Secrets = s.deriveNewOwnerPasswords(v, mutation, c.ID, passwords)
		// Submit the command even if the share has no pending transfer offer. The state machine
		// then returns the same error as for a wrong key.
		return c
	}
	var backupNotes []string
	out, err := s.commitMutation(ctx, change{
		mutation: mutation,
		build: func(v *fsm.View) (fsm.Command, error) {
			if share := v.Share(cairn.ShareID(strings.ToLower(id))); share != nil && share.Offer.Secret.Matches(password) {
				accepted := *share
				accepted.Project, accepted.Backups = project, cairn.BackupPlan{}
				backupNotes = endedBackupNotes(v, share, &accepted, "warning")
				return command(v), s.checkMayDropBackupsByTransfer(callerOf(ctx), v, share)
			}
			return command(v), nil
		},
		replay: func(string) fsm.Command { return command(s.cfg.State.View()) },
	})
	if err != nil {
		return nil, err
	}
	share, err := lookUpSharePB(out.view, out.id)
	response := &pb.AcceptShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB(), Notes: append(smbNameNotes(out.view, share), backupNotes...)}
	for rule := range out.view.AllRulesOf(cairn.ShareID(out.id)) {
		if password, ok := passwords[rule.Who]; ok && rule.Secret.Matches(password) {
			response.Passwords = append(response.Passwords, newPasswordPB(rule, password))
			delete(passwords, rule.Who)
		}
	}
	return response, err
}

// deriveNewOwnerPasswords derives a new password for each user of a share that is transferred to
// another project. It stores them in the passwords map, and returns their hashes. The state machine
// uses only the hashes of users who are new to the receiving project.
func (s *Server) deriveNewOwnerPasswords(v *fsm.View, m *pb.Mutation, id cairn.ShareID, passwords map[string]string) (secrets []fsm.UserSecret) {
	clear(passwords)
	share := v.Share(id)
	if share == nil || !share.Protocol.Traits().Logins || v.CommandVersion() < fsm.TransferSecretsVersion {
		return nil
	}
	for old := range v.AllRulesOf(id) {
		if rule := *old; rule.Kind == cairn.AccessUser && passwords[rule.Who] == "" {
			passwords[rule.Who] = s.setRuleTargetAndSecret(&rule, m, accessTarget{share: id}, share.Protocol)
			secrets = append(secrets, fsm.UserSecret{User: rule.Who, Secret: rule.Secret})
		}
	}
	return secrets
}
