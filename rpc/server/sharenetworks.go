package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type networkService struct {
	pb.UnimplementedNetworkServiceServer
	*Server
}

// findShareNetwork finds a network by ID, or by name in the project. It reports one that the caller
// may not see as not found.
func (c *caller) findShareNetwork(v *fsm.View, text, project string) (*cairn.ShareNetwork, error) {
	switch {
	case text == "":
		return nil, fmt.Errorf("share network: name or ID is missing: %w", cairn.ErrInvalid)
	case isID(text):
		if n := v.ShareNetwork(cairn.ShareNetworkID(strings.ToLower(text))); n != nil && c.canSee(n.Project) {
			return n, nil
		}
		return nil, fmt.Errorf("share network %s: %w", text, cairn.ErrNotFound)
	}
	in, err := c.resolveProject(project)
	if err != nil {
		return nil, err
	}
	if n := v.ShareNetworkByName(in, text); n != nil {
		return n, nil
	}
	return nil, fmt.Errorf("share network %s: project %s has none with that name: %w", quoteTruncated(text), in, cairn.ErrNotFound)
}

// networkStatus summarises a network's share servers.
func networkStatus(v *fsm.View, n *cairn.ShareNetwork) cairn.ServerStatus {
	if n.Deleting {
		return cairn.ServerDeleting
	}
	status := cairn.ServerActive
	for server := range v.ShareServersIn(n.ID) {
		switch serverStatus(server) {
		case cairn.ServerError:
			return cairn.ServerError
		case cairn.ServerUpdating:
			status = cairn.ServerUpdating
		}
	}
	return status
}

func shareNetworkPB(v *fsm.View, n *cairn.ShareNetwork) *pb.ShareNetwork {
	out := &pb.ShareNetwork{
		Id: string(n.ID), Project: string(n.Project), Name: n.Name, DisplayName: n.DisplayName, Description: n.Description, Annotations: n.Annotations,
		Status: string(networkStatus(v, n)), Creator: n.Creator, CreatedAt: formatTimestamp(n.CreatedAt), UpdatedAt: formatTimestamp(n.UpdatedAt),
	}
	for _, s := range n.Subnets {
		subnet := &pb.Subnet{
			Id: string(s.ID), Zone: s.Zone, Ipv4: addressingPB(s.IPv4), Ipv6: addressingPB(s.IPv6), Mtu: s.MTU, RecordOnly: s.Segment.Kind == "",
			Annotations: s.Annotations, CreatedAt: formatTimestamp(s.CreatedAt), NeutronNetworkId: s.Neutron.Network, NeutronSubnetId: s.Neutron.Subnet,
		}
		if !subnet.RecordOnly {
			subnet.Segment = &pb.Segment{PhysicalNetwork: s.Segment.Physical, Kind: string(s.Segment.Kind), Tag: s.Segment.Tag}
		}
		out.Subnets = append(out.Subnets, subnet)
	}
	for _, id := range n.SecurityServices {
		service := v.SecurityService(id)
		out.SecurityServices = append(out.SecurityServices, &pb.AttachedService{Id: string(id), Name: service.Name, Kind: string(service.Kind)})
	}
	for server := range v.ShareServersIn(n.ID) {
		out.ServerIds = append(out.ServerIds, string(server.ID))
	}
	return out
}

// lookUpShareNetworkPB returns the network that a command has changed.
func (c *caller) lookUpShareNetworkPB(v *fsm.View, id string) (*pb.ShareNetwork, error) {
	n := v.ShareNetwork(cairn.ShareNetworkID(id))
	if n == nil || !c.canSee(n.Project) {
		return nil, objectDeletedError(cairn.KindShareNetwork, id)
	}
	return shareNetworkPB(v, n), nil
}

// parseSubnets converts the subnets of a request, and gives each an ID.
func parseSubnets(subnets []*pb.Subnet) (out []fsm.NewSubnet, _ error) {
	if len(subnets) > fsm.MaxSubnets {
		return nil, fmt.Errorf("subnets: %d are given, at most %d are allowed: %w", len(subnets), fsm.MaxSubnets, cairn.ErrInvalid)
	}
	for _, s := range subnets {
		id, err := parseOrGenerateID(cairn.KindSubnet, s.GetId())
		row := cairn.Subnet{
			ID: cairn.SubnetID(id), Zone: s.GetZone(), IPv4: parseAddressing(s.GetIpv4()), IPv6: parseAddressing(s.GetIpv6()), MTU: s.GetMtu(),
			Segment:     cairn.Segment{Physical: s.GetSegment().GetPhysicalNetwork(), Kind: cairn.SegmentKind(s.GetSegment().GetKind()), Tag: s.GetSegment().GetTag()},
			Annotations: nilIfEmpty(s.GetAnnotations()), Neutron: cairn.NeutronSubnet{Network: s.GetNeutronNetworkId(), Subnet: s.GetNeutronSubnetId()},
		}
		err = cmp.Or(err, checkPairs("annotation", row.Annotations), checkSegmentTexts(row.IPv4, row.IPv6, row.Zone, row.Segment.Physical, string(row.Segment.Kind)), checkNeutronSubnet(s))
		if err != nil {
			return nil, err
		}
		if _, _, ok := row.Segment.Kind.TagLimits(); !ok && row.Segment.Kind != "" {
			return nil, fmt.Errorf("segment kind %s: want flat, vlan or vxlan: %w", quoteTruncated(string(row.Segment.Kind)), cairn.ErrInvalid)
		}
		out = append(out, fsm.NewSubnet{Subnet: row, RecordOnly: s.GetRecordOnly()})
	}
	return out, nil
}

// detailsRequest is a request that creates a share network or a security service.
type detailsRequest interface {
	GetProject() string
	GetName() string
	GetDisplayName() string
	GetDescription() string
	GetAnnotations() map[string]string
}

// parseDetails validates the project and the descriptive fields of a new resource. The caller sets
// the display name, because only it can tell an absent one from an empty one.
func (c *caller) parseDetails(kind cairn.Kind, req detailsRequest) (cairn.ProjectID, cairn.Details, error) {
	project, err := c.resolveProject(req.GetProject())
	details := cairn.Details{Name: req.GetName(), Description: req.GetDescription(), Annotations: nilIfEmpty(req.GetAnnotations())}
	return project, details, cmp.Or(err, checkName(kind, details.Name), checkDetails(req.GetDisplayName(), details.Description, nil, details.Annotations))
}

func checkDetailsUpdate(kind cairn.Kind, u fsm.DetailsUpdate) error {
	if u.Name != nil {
		if err := checkName(kind, *u.Name); err != nil {
			return err
		}
	}
	return checkDetails(*cmp.Or(u.DisplayName, new("")), *cmp.Or(u.Description, new("")), nil, nil)
}

// CreateShareNetwork creates a network with its subnets and security services.
func (s *networkService) CreateShareNetwork(ctx context.Context, req *pb.CreateShareNetworkRequest) (*pb.CreateShareNetworkResponse, error) {
	who := callerOf(ctx)
	project, details, err := who.parseDetails(cairn.KindShareNetwork, req)
	if err != nil {
		return nil, err
	}
	details.DisplayName = req.DisplayName
	cmd := &fsm.CreateShareNetwork{Network: cairn.ShareNetwork{ID: cairn.ShareNetworkID(newID()), Project: project, Details: details}}
	if cmd.Subnets, err = parseSubnets(req.GetSubnets()); err != nil {
		return nil, err
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (_ fsm.Command, err error) {
			if err := s.completeNeutronSubnets(ctx, project, cmd.Subnets); err != nil {
				return nil, err
			}
			cmd.Network.SecurityServices, err = who.findSecurityServiceIDs(v, req.GetSecurityServices(), project)
			return cmd, err
		},
		replay: func(string) fsm.Command { return cmd },
	})
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	network, err := who.lookUpShareNetworkPB(v, out.id)
	return &pb.CreateShareNetworkResponse{Network: network}, err
}

// GetShareNetwork returns one network.
func (s *networkService) GetShareNetwork(ctx context.Context, req *pb.GetShareNetworkRequest) (*pb.GetShareNetworkResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	n, err := callerOf(ctx).findShareNetwork(v, req.GetNetwork(), req.GetProject())
	if err != nil {
		return nil, err
	}
	return &pb.GetShareNetworkResponse{Network: shareNetworkPB(v, n)}, nil
}

// ListShareNetworks returns a page of networks.
func (s *networkService) ListShareNetworks(ctx context.Context, req *pb.ListShareNetworksRequest) (*pb.ListShareNetworksResponse, error) {
	who := callerOf(ctx)
	project, err := who.resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	rows := filter(v.ShareNetworks(project), func(n *cairn.ShareNetwork) bool { return who.canSee(n.Project) })
	networks, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(),
		func(n *cairn.ShareNetwork) string { return string(n.Project) + "\x00" + n.Name },
		func(n *cairn.ShareNetwork) *pb.ShareNetwork { return shareNetworkPB(v, n) })
	return &pb.ListShareNetworksResponse{Networks: networks, NextPageToken: next}, err
}

// UpdateShareNetwork changes a network atomically.
func (s *networkService) UpdateShareNetwork(ctx context.Context, req *pb.UpdateShareNetworkRequest) (*pb.UpdateShareNetworkResponse, error) {
	who := callerOf(ctx)
	cmd := &fsm.UpdateShareNetwork{DetailsUpdate: fsm.DetailsUpdate{Name: req.Name, DisplayName: req.DisplayName, Description: req.Description}}
	var err error
	cmd.AddSubnets, err = parseSubnets(req.GetAddSubnets())
	if err = cmp.Or(err, checkDetailsUpdate(cairn.KindShareNetwork, cmd.DetailsUpdate)); err != nil {
		return nil, err
	}
	if remove := req.GetRemoveSubnets(); len(remove) > fsm.MaxSubnets || slices.ContainsFunc(remove, func(id string) bool { return !isID(id) }) {
		return nil, fmt.Errorf("subnets to remove: want at most %d IDs: %w", fsm.MaxSubnets, cairn.ErrInvalid)
	}
	for _, id := range req.GetRemoveSubnets() {
		cmd.RemoveSubnets = append(cmd.RemoveSubnets, cairn.SubnetID(strings.ToLower(id)))
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			n, err := who.findShareNetwork(v, req.GetNetwork(), req.GetProject())
			if err != nil {
				return nil, err
			}
			cmd.ID = n.ID
			if err := s.completeNeutronSubnets(ctx, n.Project, cmd.AddSubnets); err != nil {
				return nil, err
			}
			if cmd.Detach, err = who.findSecurityServiceIDs(v, req.GetDetach(), n.Project); err != nil {
				return nil, err
			}
			if cmd.Attach, err = who.findSecurityServiceIDs(v, req.GetAttach(), n.Project); err != nil {
				return nil, err
			}
			return cmd, checkDomainRetained(v, n, cmd)
		},
		replay: func(id string) fsm.Command { return &fsm.UpdateShareNetwork{ID: cairn.ShareNetworkID(id)} },
	})
	if err != nil {
		return nil, err
	}
	network, err := who.lookUpShareNetworkPB(out.view, out.id)
	return &pb.UpdateShareNetworkResponse{Network: network}, err
}

// DeleteShareNetwork starts to delete a network that has no shares.
func (s *networkService) DeleteShareNetwork(ctx context.Context, req *pb.DeleteShareNetworkRequest) (*pb.DeleteShareNetworkResponse, error) {
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			n, err := callerOf(ctx).findShareNetwork(v, req.GetNetwork(), req.GetProject())
			if err != nil {
				return nil, err
			}
			return &fsm.DeleteShareNetwork{ID: n.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DeleteShareNetwork{ID: cairn.ShareNetworkID(id)} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.DeleteShareNetworkResponse{Id: out.id}, nil
}

// namesShareNetwork reports whether a request for new shares names a network or a share server.
func namesShareNetwork(req any) bool {
	switch r := req.(type) {
	case *pb.CreateShareRequest:
		return r.GetNetwork() != ""
	case *pb.CreateSharesRequest:
		return slices.ContainsFunc(r.GetShares(), func(share *pb.CreateShareRequest) bool { return namesShareNetwork(share) })
	case *pb.RestoreBackupRequest:
		return namesShareNetwork(r.GetAttributes())
	case *pb.ManageShareRequest:
		return r.GetNetwork() != "" || r.GetServer() != ""
	}
	return false
}
