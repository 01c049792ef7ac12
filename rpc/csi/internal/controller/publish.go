package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// promotionTimeout limits how long a pod waits for its node's replica to become the primary.
const promotionTimeout = 10 * time.Second

// ControllerPublishVolume implements csi.ControllerServer. The response has no secrets, because
// Kubernetes stores it in the clear. The node plugin requests them itself.
func (s *Service) ControllerPublishVolume(ctx context.Context, req *csi.ControllerPublishVolumeRequest) (*csi.ControllerPublishVolumeResponse, error) {
	access, err := plugin.ParseAccess(req.GetVolumeCapability())
	if err := cmp.Or(plugin.Require("node ID", req.GetNodeId()), err); err != nil {
		return nil, err
	}
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	if access.IsReadOnly = access.IsReadOnly || req.GetReadonly(); access.IsReadOnly {
		err = access.Check(cairn.Protocol(share.GetProtocol()))
	} else {
		err = s.checkCapabilities(ctx, []*csi.VolumeCapability{req.GetVolumeCapability()}, cairn.Protocol(share.GetProtocol()), share.GetType())
	}
	if err != nil {
		return nil, err
	}
	if s.CheckCanPublish != nil {
		if err := s.CheckCanPublish(ctx, share.GetId(), req.GetNodeId()); err != nil {
			return nil, err
		}
	}
	nodes, err := s.Cluster.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	node, ok := nodes[req.GetNodeId()]
	switch {
	case !ok:
		err = fmt.Errorf("node %.60q: %w; see the log of its node plugin, which registers it", req.GetNodeId(), cairn.ErrNotFound)
	case plugin.IsVolume(share):
		err = s.attach(ctx, share, node, access)
	default:
		err = s.allow(ctx, share, node, nodes, access)
	}
	response := &csi.ControllerPublishVolumeResponse{}
	if plugin.IsVolume(share) && access.IsReader() {
		response.PublishContext = map[string]string{plugin.ReadOnlyKey: "true"}
	} else if access.IsMultiNode && !access.IsReadOnly {
		response.PublishContext = map[string]string{plugin.WritableKey: "true"}
	}
	return response, err
}

func levelOf(access plugin.Access) string {
	if access.IsReadOnly {
		return string(cairn.AccessRO)
	}
	return string(cairn.AccessRW)
}

func isDenied(rule *pb.AccessRule) bool { return cairn.RuleState(rule.GetState()).Denied() }

// checkExisting returns an error if a node's rule or attachment differs from the requested one.
func checkExisting(share *pb.Share, rule *pb.AccessRule, access plugin.Access) error {
	switch {
	case isDenied(rule):
		return fmt.Errorf("volume %s: the access of %s is still being removed: %w", share.GetName(), rule.GetWho(), cairn.ErrBusy)
	case rule.GetLevel() != levelOf(access):
		return fmt.Errorf("volume %s: access for %s %w with the level %s", share.GetName(), rule.GetWho(), cairn.ErrExists, rule.GetLevel())
	}
	return nil
}

func findAttachment(volume *pb.Share, node string) *pb.AccessRule {
	for _, attachment := range volume.GetAttachments() {
		if attachment.GetWho() == node {
			return attachment
		}
	}
	return nil
}

func (s *Service) attach(ctx context.Context, volume *pb.Share, node plugin.Node, access plugin.Access) error {
	if access.IsReader() {
		for _, other := range volume.GetAttachments() {
			if access.IsMultiNode && other.GetWho() != node.ID && other.GetLevel() == string(cairn.AccessRW) {
				return fmt.Errorf("volume %s: is still writable on %s: %w", volume.GetName(), other.GetWho(), cairn.ErrBusy)
			}
		}
		if volume.GetMetadata()[plugin.StateKey] == plugin.StateRestored {
			access = plugin.Access{}
		}
	}
	if existing := findAttachment(volume, node.ID); existing != nil {
		if err := checkExisting(volume, existing, access); err != nil {
			return err
		}
	}
	traits := cairn.Protocol(volume.GetProtocol()).Traits()
	request := &pb.AttachVolumeRequest{Volume: volume.GetId(), Host: node.ID, Level: levelOf(access), Initiator: node.Initiator, ReplaysWrites: traits.ReportsLosses}
	if traits.Multipath {
		if err := s.describeMultipathHost(ctx, node, request); err != nil {
			return err
		}
	} else if traits.Initiators && node.Initiator == "" {
		return fmt.Errorf("node %s: has no iSCSI initiator name; install open-iscsi there: %w", node.ID, cairn.ErrPrecondition)
	}
	if len(volume.GetAttachments()) == 0 {
		// The volume works from any node, so a failure costs only speed.
		if err := s.promoteLocalMirror(ctx, volume, node.ID); err != nil {
			s.Log.Warn("the primary stays on another node", "volume", volume.GetName(), "node", node.ID, "error", err)
		}
	} else if other := volume.GetAttachments()[0].GetWho(); other != node.ID && !access.IsMultiNode {
		return fmt.Errorf("volume %s: is %w on %s", volume.GetName(), cairn.ErrInUse, other)
	}
	if access.IsReadOnly {
		request.Consumer = plugin.Readers
	}
	attached, err := s.Cluster.API().Volumes().AttachVolume(ctx, request)
	if err != nil {
		return err
	}
	if err := s.waitFor(ctx, attached.GetTask()); err != nil {
		return err
	}
	_, err = s.awaitVolume(ctx, volume.GetId(), "the attachment", func(volume *pb.Share) bool {
		return findAttachment(volume, node.ID).GetState() == string(cairn.RuleActive)
	})
	return err
}

// promoteLocalMirror makes the replica on the pod's node the primary of a synchronous volume, if
// there is one and the cluster finds it fit. It recognizes the node by its name.
func (s *Service) promoteLocalMirror(ctx context.Context, volume *pb.Share, node string) error {
	if !slices.ContainsFunc(volume.GetReplicas(), func(r *pb.Replica) bool {
		return r.GetNode() == node && r.GetMirror() != nil && r.GetState() == string(cairn.ReplicaInSync)
	}) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, promotionTimeout)
	defer cancel()
	promoted, err := s.Cluster.API().Replicas().PromoteShare(ctx, &pb.PromoteShareRequest{Share: volume.GetId(), Replica: node, IsOptional: true})
	if err != nil {
		return err
	}
	return s.waitFor(ctx, promoted.GetTask())
}

// ControllerUnpublishVolume implements csi.ControllerServer. It returns once the server rejects
// the node, and does not contact the node.
func (s *Service) ControllerUnpublishVolume(ctx context.Context, req *csi.ControllerUnpublishVolumeRequest) (*csi.ControllerUnpublishVolumeResponse, error) {
	share, err := s.Cluster.Volume(ctx, req.GetVolumeId())
	if err != nil {
		return &csi.ControllerUnpublishVolumeResponse{}, ignoreNotFound(err)
	}
	err = poll(ctx, func() (bool, error) {
		rules, _, err := s.rulesByNode(ctx, share)
		if node := req.GetNodeId(); node != "" { // An empty ID means all nodes.
			rules = map[string][]*pb.AccessRule{node: rules[node]}
		}
		isDone := true
		for _, ofNode := range rules {
			for _, rule := range ofNode {
				isDone, err = false, cmp.Or(err, s.revoke(ctx, share, rule))
			}
		}
		if err == nil && !isDone {
			share, err = s.Cluster.Volume(ctx, share.GetId())
			plugin.Step(ctx, "waiting for the server of %s to reject the node%s", share.GetName(), describeFault(share.GetFault()))
		}
		return isDone, err
	})
	if err == nil && client.HasFencedHosts(share) {
		// A fenced node has no rule, but the volume is degraded until it is detached.
		err = s.revoke(ctx, share, &pb.AccessRule{Who: req.GetNodeId()})
	}
	return &csi.ControllerUnpublishVolumeResponse{}, ignoreNotFound(err)
}

// revoke removes an attachment or an access rule, unless its removal has already started.
func (s *Service) revoke(ctx context.Context, share *pb.Share, rule *pb.AccessRule) (err error) {
	var response interface{ GetTask() *pb.Task }
	switch {
	case isDenied(rule):
		return nil
	case plugin.IsVolume(share):
		response, err = s.Cluster.API().Volumes().DetachVolume(ctx, &pb.DetachVolumeRequest{Volume: share.GetId(), Host: rule.GetWho()})
	default:
		response, err = s.Cluster.API().Access().DenyAccess(ctx, &pb.DenyAccessRequest{Target: &pb.AccessTarget{Share: share.GetId()}, Rule: rule.GetId()})
	}
	if err != nil {
		return ignoreNotFound(err)
	}
	if err := s.waitFor(ctx, response.GetTask()); err != nil {
		// The rule may still be in force, so the caller must not take any cause for "not found".
		return fmt.Errorf("volume %s: %s still has access: %v: %w", share.GetName(), rule.GetWho(), err, cairn.ErrUnavailable)
	}
	return nil
}

// rulesByNode returns the attachments of a volume, or the rules that this driver has added to a share.
// It also returns the share's other rules.
func (s *Service) rulesByNode(ctx context.Context, share *pb.Share) (byNode map[string][]*pb.AccessRule, others []*pb.AccessRule, err error) {
	byNode = make(map[string][]*pb.AccessRule)
	for _, attachment := range share.GetAttachments() {
		byNode[attachment.GetWho()] = []*pb.AccessRule{attachment}
	}
	if plugin.IsVolume(share) || share.GetAccessState() == "" {
		return byNode, nil, nil
	}
	rules, err := s.listRules(ctx, share)
	for _, rule := range rules {
		if node := rule.GetMetadata()[nodeKey]; node != "" {
			byNode[node] = append(byNode[node], rule)
		} else {
			others = append(others, rule)
		}
	}
	return byNode, others, err
}

// publishedNodes returns the nodes that have access. The attacher publishes a volume again if its
// node is missing here, as it is after a failover that lost writes or a change of its address.
func (s *Service) publishedNodes(ctx context.Context, share *pb.Share, registered map[string]plugin.Node) (nodes []string, err error) {
	byNode, others, err := s.rulesByNode(ctx, share)
	for node, rules := range byNode {
		rules = slices.DeleteFunc(rules, isDenied)
		isOutdated := share.GetProtocol() == string(cairn.ProtocolNFS) && !matchesAddresses(rules, others, registered[node])
		if len(rules) > 0 && !isOutdated {
			nodes = append(nodes, node)
		}
	}
	slices.Sort(nodes)
	return nodes, err
}
