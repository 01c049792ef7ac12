package controller

import (
	"context"
	"crypto/rand"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// describeMultipathHost completes the request for a volume over NVMe.
// Each attachment gets a new NQN, so a node need not report one.
func (s *Service) describeMultipathHost(ctx context.Context, node plugin.Node, request *pb.AttachVolumeRequest) error {
	listed, err := s.Cluster.API().Volumes().ListAttachments(ctx, &pb.ListAttachmentsRequest{Volume: request.GetVolume()})
	if err != nil {
		return err
	}
	request.Paths = kernelhost.FollowedPaths
	for _, a := range listed.GetAttachments() {
		if a.GetHost() == node.ID && !cairn.RuleState(a.GetState()).Denied() {
			request.Initiator, request.Address = a.GetInitiator(), a.GetAddress()
			return nil
		}
	}
	request.Initiator = kernelhost.DeriveNQN(rand.Text())
	switch {
	case node.NVMe == plugin.NVMeWithKeys:
	case node.NVMe != plugin.NVMeWithoutKeys:
		return fmt.Errorf("node %s: has no NVMe/TCP driver with native multipath; load the kernel module nvme_tcp there: %w", node.ID, cairn.ErrPrecondition)
	case len(node.Addresses) != 1:
		return fmt.Errorf("node %s: cannot authenticate over NVMe, and has %d addresses; give its plugin only one, or use a kernel with DH-HMAC-CHAP: %w",
			node.ID, len(node.Addresses), cairn.ErrPrecondition)
	default:
		request.Address = node.Addresses[0].String()
	}
	return nil
}
