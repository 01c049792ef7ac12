package server

import (
	"cmp"
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxSegmentText limits each name and address of a segment range or subnet. Package fsm validates
// them, but this keeps oversized commands out of the Raft log.
const maxSegmentText = 255

func checkSegmentTexts(v4, v6 cairn.Addressing, names ...string) error {
	for _, text := range append(names, v4.CIDR, v4.Gateway, v4.First, v4.Last, v6.CIDR, v6.Gateway, v6.First, v6.Last) {
		if err := checkBytes("setting "+quoteTruncated(text), text, maxSegmentText); err != nil {
			return err
		}
	}
	return nil
}

func parseAddressing(a *pb.Addressing) cairn.Addressing {
	return cairn.Addressing{CIDR: a.GetCidr(), Gateway: a.GetGateway(), First: a.GetFirst(), Last: a.GetLast()}
}

func addressingPB(a cairn.Addressing) *pb.Addressing {
	if a.CIDR == "" {
		return nil
	}
	return &pb.Addressing{Cidr: a.CIDR, Gateway: a.Gateway, First: a.First, Last: a.Last}
}

func (c *caller) segmentRangePB(v *fsm.View, r *cairn.SegmentRange) *pb.SegmentRange {
	out := &pb.SegmentRange{
		Name: r.Name, PhysicalNetwork: r.Physical, Kind: string(r.Kind), FirstTag: r.First, LastTag: r.Last, Project: string(r.Project),
		Ipv4: addressingPB(r.IPv4), Ipv6: addressingPB(r.IPv6), Mtu: r.MTU, CreatedAt: formatTimestamp(r.CreatedAt), Neutron: r.Neutron,
	}
	// The count of a shared range would reveal what other projects do.
	if c.canSee(r.Project) {
		out.Used = new(int64(v.UsedSegmentCount(r)))
	}
	return out
}

// CreateSegmentRange creates a segment range.
func (s *networkService) CreateSegmentRange(ctx context.Context, req *pb.CreateSegmentRangeRequest) (*pb.CreateSegmentRangeResponse, error) {
	r := req.GetRange()
	row := cairn.SegmentRange{
		Name: r.GetName(), Physical: r.GetPhysicalNetwork(), Kind: cairn.SegmentKind(r.GetKind()), First: r.GetFirstTag(), Last: r.GetLastTag(),
		Project: cairn.ProjectID(r.GetProject()), IPv4: parseAddressing(r.GetIpv4()), IPv6: parseAddressing(r.GetIpv6()), MTU: r.GetMtu(), Neutron: r.GetNeutron(),
	}
	if err := cmp.Or(checkName(cairn.KindSegmentRange, row.Name), checkSegmentTexts(row.IPv4, row.IPv6, row.Physical, r.GetKind(), r.GetProject())); err != nil {
		return nil, err
	}
	out, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.CreateSegmentRange{Range: row}))
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	created := v.SegmentRange(row.Name)
	if created == nil {
		return nil, objectDeletedError(cairn.KindSegmentRange, row.Name)
	}
	return &pb.CreateSegmentRangeResponse{Range: callerOf(ctx).segmentRangePB(v, created)}, nil
}

// ListSegmentRanges returns a page of the ranges that the caller's projects can use.
func (s *networkService) ListSegmentRanges(ctx context.Context, req *pb.ListSegmentRangesRequest) (*pb.ListSegmentRangesResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	who := callerOf(ctx)
	rows := filter(v.SegmentRanges(), func(r *cairn.SegmentRange) bool { return r.Project == "" || who.canSee(r.Project) })
	ranges, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(),
		func(r *cairn.SegmentRange) string { return r.Name }, func(r *cairn.SegmentRange) *pb.SegmentRange { return who.segmentRangePB(v, r) })
	return &pb.ListSegmentRangesResponse{Ranges: ranges, NextPageToken: next}, err
}

// DeleteSegmentRange deletes a range that is not in use.
func (s *networkService) DeleteSegmentRange(ctx context.Context, req *pb.DeleteSegmentRangeRequest) (*pb.DeleteSegmentRangeResponse, error) {
	if err := checkName(cairn.KindSegmentRange, req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.DeleteSegmentRange{Name: req.GetName()}))
	return &pb.DeleteSegmentRangeResponse{}, err
}
