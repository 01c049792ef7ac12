package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Neutron reads the networks of an OpenStack cloud.
type Neutron interface {
	// CompleteSubnet sets the subnet's addresses and MTU, and returns the segments of its network.
	// It fails unless the project owns that network.
	CompleteSubnet(context.Context, cairn.ProjectID, *cairn.Subnet) ([]cairn.Segment, error)
}

// checkNeutronSubnet rejects a subnet that names Neutron and also specifies what Neutron decides.
func checkNeutronSubnet(s *pb.Subnet) error {
	network, subnet := s.GetNeutronNetworkId(), s.GetNeutronSubnetId()
	switch {
	case network == "" && subnet == "":
		return nil
	case network == "" || subnet == "" || len(network) > maxSegmentText || len(subnet) > maxSegmentText:
		return fmt.Errorf("subnet: want the IDs of both a Neutron network and its subnet, of at most %d bytes: %w", maxSegmentText, cairn.ErrInvalid)
	case s.GetSegment() != nil || s.GetIpv4() != nil || s.GetIpv6() != nil || s.GetMtu() != 0 || s.GetRecordOnly():
		return fmt.Errorf("subnet: takes its segment, addresses and MTU from Neutron; omit them: %w", cairn.ErrInvalid)
	}
	return nil
}

// completeNeutronSubnets reads the subnets that name a Neutron network from Neutron. The server
// does that itself, because a caller that could supply the segment could name any.
func (s *Server) completeNeutronSubnets(ctx context.Context, project cairn.ProjectID, subnets []fsm.NewSubnet) (err error) {
	for i := range subnets {
		added := &subnets[i]
		if !added.Subnet.UsesNeutron() {
			continue
		}
		if s.cfg.Neutron == nil {
			return fmt.Errorf("subnet: this node has no Neutron: %w", cairn.ErrNotSupported)
		}
		if added.NeutronSegments, err = s.cfg.Neutron.CompleteSubnet(ctx, project, &added.Subnet); err != nil {
			return err
		}
	}
	return nil
}
