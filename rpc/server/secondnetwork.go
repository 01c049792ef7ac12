package server

import (
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// SetSecondNetwork names or removes the subnet of the second network.
func (s *clusterService) SetSecondNetwork(ctx context.Context, req *pb.SetSecondNetworkRequest) (*pb.SetSecondNetworkResponse, error) {
	_, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.SetSecondNetwork{Subnet: req.GetSubnet()}))
	return &pb.SetSecondNetworkResponse{}, err
}

// GetSecondNetwork returns the subnet of the second network, and the pairs of nodes that it connects.
func (s *clusterService) GetSecondNetwork(ctx context.Context, req *pb.GetSecondNetworkRequest) (*pb.GetSecondNetworkResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.GetSecondNetworkResponse{}
	if subnet := v.SecondNetwork(); subnet.IsValid() {
		response.Subnet = subnet.String()
	}
	for a, b := range v.SecondLinks() {
		response.Links = append(response.Links, &pb.NetworkLink{
			Node: a.Name, Address: a.Second.AddressFrom(b.Second).String(), Peer: b.Name, PeerAddress: b.Second.AddressFrom(a.Second).String(),
			First: pathState(v, a, b, false), Second: pathState(v, a, b, true),
		})
	}
	return response, nil
}

func pathState(v *fsm.View, a, b *cairn.Node, isSecond bool) string {
	switch fault, isFaulty := v.PathFault(a, b, isSecond); {
	case a.State == cairn.NodeDown || b.State == cairn.NodeDown:
		return "unknown"
	case fault.IsBroken || v.IsLinkBroken(a.ID, b.ID):
		return "broken"
	case isFaulty:
		return "recovering"
	}
	return "ok"
}
