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

// How long the key of an offer is good for.
const (
	offerTTL        = day
	longestOfferTTL = 30 * day
)

// OfferShare is described in the proto file. The key is the ID of the share and a password, of which the cluster keeps a hash.
func (s *shareService) OfferShare(ctx context.Context, req *pb.OfferShareRequest) (*pb.OfferShareResponse, error) {
	ttl, err := lifetime("seconds that the key is valid", req.GetTtlSeconds(), time.Second, offerTTL, longestOfferTTL)
	if err != nil {
		return nil, err
	}
	mutation, password, offer := mutationWithToken(req.GetMutation()), "", cairn.Offer{}
	command := func(id cairn.ShareID) fsm.Command { return &fsm.OfferShare{ID: id, Offer: offer} }
	out, _, err := s.onShare(ctx, mutation, req.GetShare(), req.GetProject(),
		func(_ *fsm.View, share *cairn.Share) (fsm.Command, error) {
			if !req.GetWithdraw() {
				password, offer.Secret = s.password(mutation.GetToken(), target{share: share.ID}, "offer")
				offer.Until = s.cfg.Now().Add(ttl).UnixNano()
			}
			return command(share.ID), nil
		}, command)
	if err != nil || req.GetWithdraw() {
		return &pb.OfferShareResponse{}, err
	}
	if out.dry {
		return &pb.OfferShareResponse{ExpiresAt: timestamp(offer.Until)}, nil
	}
	share := out.view.Share(cairn.ShareID(out.id))
	if share == nil || !share.Offer.Secret.Matches(password) {
		return nil, gone(cairn.KindShare, out.id)
	}
	return &pb.OfferShareResponse{Key: string(share.ID) + "." + password, ExpiresAt: timestamp(share.Offer.Until)}, nil
}

// AcceptShare is described in the proto file.
func (s *shareService) AcceptShare(ctx context.Context, req *pb.AcceptShareRequest) (*pb.AcceptShareResponse, error) {
	id, password, ok := strings.Cut(strings.TrimSpace(req.GetKey()), ".")
	if !ok || !isID(id) {
		return nil, cairn.CauseTransferKey.Wrap(fmt.Errorf("key: want the one that was returned when the transfer was offered: %w", cairn.ErrInvalid))
	}
	project, err := callerOf(ctx).project(req.GetProject())
	if err != nil {
		return nil, err
	}
	if req.GetName() != "" {
		if err := checkName(cairn.KindShare, req.GetName()); err != nil {
			return nil, err
		}
	}
	mutation, passwords := mutationWithToken(req.GetMutation()), map[string]string{}
	command := func(v *fsm.View) fsm.Command {
		c := &fsm.AcceptShare{ID: cairn.ShareID(strings.ToLower(id)), Project: project, Name: req.GetName(), Closed: req.GetCloseAccess()}
		if share := v.Share(c.ID); share != nil && len(share.Offer.Secret.Salt) > 0 {
			c.Hash = cairn.HashSecret(share.Offer.Secret.Salt, password).Hash
		}
		c.Secrets = s.transferSecrets(v, mutation, c.ID, passwords)
		return c // of what is not offered the state machine says no more than of a wrong key
	}
	out, err := s.commit(ctx, change{
		mutation: mutation,
		build:    func(v *fsm.View) (fsm.Command, error) { return command(v), nil },
		again:    func(string) fsm.Command { return command(s.cfg.State.View()) },
	})
	if err != nil {
		return nil, err
	}
	share, err := storedShare(out.view, out.id)
	answer := &pb.AcceptShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB()}
	for rule := range out.view.AllRulesOf(cairn.ShareID(out.id)) {
		if password, ok := passwords[rule.Who]; ok && rule.Secret.Matches(password) {
			answer.Passwords = append(answer.Passwords, newPassword(rule, password))
			delete(passwords, rule.Who)
		}
	}
	return answer, err
}

// transferSecrets derives a password for each user who logs in to the share, stores it in passwords,
// and returns the secrets. The state machine uses those of the users who are new to the project.
func (s *Server) transferSecrets(v *fsm.View, m *pb.Mutation, id cairn.ShareID, passwords map[string]string) (secrets []fsm.UserSecret) {
	clear(passwords)
	share := v.Share(id)
	if share == nil || !share.Protocol.Traits().Logins || v.CommandVersion() < fsm.TransferSecretsVersion {
		return nil
	}
	for old := range v.AllRulesOf(id) {
		if rule := *old; rule.Kind == cairn.AccessUser && passwords[rule.Who] == "" {
			passwords[rule.Who] = s.address(&rule, m, target{share: id}, share.Protocol)
			secrets = append(secrets, fsm.UserSecret{User: rule.Who, Secret: rule.Secret})
		}
	}
	return secrets
}
