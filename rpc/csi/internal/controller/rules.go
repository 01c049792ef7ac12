package controller

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (s *Service) listRules(ctx context.Context, share *pb.Share) ([]*pb.AccessRule, error) {
	response, err := s.Cluster.API().Access().ListAccess(ctx, &pb.ListAccessRequest{Target: &pb.AccessTarget{Share: share.GetId()}})
	return response.GetRules(), err
}

// allow gives a node access to a share: over NFS by its addresses, and over SMB as a user.
func (s *Service) allow(ctx context.Context, share *pb.Share, node plugin.Node, registered map[string]plugin.Node, access plugin.Access) error {
	if share.GetProtocol() == string(cairn.ProtocolSMB) {
		return s.ensureRule(ctx, share, node.ID, cairn.AccessUser, plugin.SMBUser(share.GetId(), node.ID), access)
	}
	if len(node.Addresses) == 0 {
		return fmt.Errorf("node %s: has no address for NFS; give its node plugin --address: %w", node.ID, cairn.ErrPrecondition)
	}
	// This node may have got the old address of another one.
	rules, err := s.listRules(ctx, share)
	if err != nil {
		return err
	}
	for _, rule := range rules {
		if isForOldAddress(rule, registered[rule.GetMetadata()[nodeKey]]) {
			if err := s.revoke(ctx, share, rule); err != nil {
				return err
			}
		}
	}
	for _, address := range node.Addresses {
		if err := s.ensureRule(ctx, share, node.ID, cairn.AccessIP, address.String(), access); err != nil {
			return err
		}
	}
	return nil
}

// isForOldAddress reports whether a node has registered only other addresses than that of its rule.
func isForOldAddress(rule *pb.AccessRule, node plugin.Node) bool {
	return len(node.Addresses) > 0 && !slices.ContainsFunc(node.Addresses, func(address netip.Addr) bool {
		return findRule([]*pb.AccessRule{rule}, cairn.AccessIP, address.String()) != nil
	})
}

// matchesAddresses reports whether a node's NFS rules, with those of the operator, need no change.
func matchesAddresses(own, ofOperator []*pb.AccessRule, node plugin.Node) bool {
	for _, address := range node.Addresses {
		if findRule(slices.Concat(own, ofOperator), cairn.AccessIP, address.String()) == nil {
			return false
		}
	}
	return !slices.ContainsFunc(own, func(rule *pb.AccessRule) bool { return isForOldAddress(rule, node) })
}

// ensureRule adds a rule unless it exists, and waits until it is in force. It leaves a rule that an
// operator has added for the same client as it is.
func (s *Service) ensureRule(ctx context.Context, share *pb.Share, node string, kind cairn.AccessKind, who string, access plugin.Access) error {
	return poll(ctx, func() (bool, error) {
		rules, err := s.listRules(ctx, share)
		if err != nil {
			return false, err
		}
		rule := findRule(rules, kind, who)
		switch owner := rule.GetMetadata()[nodeKey]; {
		case rule == nil:
			allowed, err := s.Cluster.API().Access().AllowAccess(ctx, &pb.AllowAccessRequest{
				Target: &pb.AccessTarget{Share: share.GetId()}, Kind: string(kind), Who: who, Level: levelOf(access),
				Metadata: map[string]string{nodeKey: node}, Exclusive: true,
			})
			if err != nil {
				return false, err
			}
			return false, s.waitFor(ctx, allowed.GetTask())
		case owner != "" && owner != node: // Removing the other node's rule would lock this one out.
			return false, fmt.Errorf("share %s: the address %s is %w by node %s", share.GetName(), who, cairn.ErrInUse, owner)
		case rule.GetState() == string(cairn.RuleError):
			return false, fmt.Errorf("share %s: its server rejects the rule for %s; see cairn access list: %w", share.GetName(), who, cairn.ErrPrecondition)
		case owner != "":
			err = checkExisting(share, rule, access)
		}
		plugin.Step(ctx, "waiting for the server of %s to admit %s%s", share.GetName(), who, describeFault(share.GetFault()))
		return rule.GetState() == string(cairn.RuleActive), err
	})
}

func findRule(rules []*pb.AccessRule, kind cairn.AccessKind, who string) *pb.AccessRule {
	wanted, _ := cairn.ParseClient(who) // A user's name is compared as text.
	for _, rule := range rules {
		prefix, err := cairn.ParseClient(rule.GetWho())
		if rule.GetKind() == string(kind) && (rule.GetWho() == who || err == nil && prefix == wanted) {
			return rule
		}
	}
	return nil
}
