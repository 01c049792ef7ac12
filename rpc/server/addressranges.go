package server

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func addressRangePB(v *fsm.View, r *cairn.AddressRange) *pb.AddressRange {
	assigned, free := v.AddressRangeUsage(r)
	out := &pb.AddressRange{
		Name: r.Name, Cidr: r.CIDR, First: r.First, Last: r.Last, Project: string(r.Project),
		Assigned: int64(assigned), Free: int64(free), CreatedAt: formatTimestamp(r.CreatedAt),
	}
	for _, p := range r.Protocols {
		out.Protocols = append(out.Protocols, string(p))
	}
	return out
}

// AddAddressRange adds a range of service addresses.
func (s *networkService) AddAddressRange(ctx context.Context, req *pb.AddAddressRangeRequest) (*pb.AddAddressRangeResponse, error) {
	r := req.GetRange()
	row := cairn.AddressRange{Name: r.GetName(), CIDR: r.GetCidr(), First: r.GetFirst(), Last: r.GetLast(), Project: cairn.ProjectID(r.GetProject())}
	addresses := cairn.Addressing{CIDR: row.CIDR, First: row.First, Last: row.Last}
	if err := cmp.Or(checkName(cairn.KindAddressRange, row.Name), checkSegmentTexts(addresses, cairn.Addressing{}, r.GetProject(), strings.Join(r.GetProtocols(), ","))); err != nil {
		return nil, err
	}
	for _, p := range r.GetProtocols() {
		row.Protocols = append(row.Protocols, cairn.Protocol(p))
	}
	out, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.AddAddressRange{Range: row}))
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	added := v.AddressRange(row.Name)
	if added == nil {
		return nil, objectDeletedError(cairn.KindAddressRange, row.Name)
	}
	return &pb.AddAddressRangeResponse{Range: addressRangePB(v, added), Notes: addressRangeNotes(v, added)}, nil
}

// addressRangeNotes warns about a range that may be mistyped. It is no error, because nodes can have
// interfaces that they do not advertise.
func addressRangeNotes(v *fsm.View, r *cairn.AddressRange) []string {
	network, _ := netip.ParsePrefix(r.CIDR) // Stored ranges are always valid.
	var outside []string
	for node := range v.NodesByName() {
		if at, err := netip.ParseAddrPort(node.Address); err == nil && !node.IsWitness && !network.Contains(at.Addr().Unmap()) {
			outside = append(outside, node.Name)
		}
	}
	if len(outside) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("warning: these nodes advertise no address in %s, so check that each has an interface there: %s", r.CIDR, namelist.Join(outside))}
}

// ListAddressRanges returns a page of the ranges of service addresses.
func (s *networkService) ListAddressRanges(ctx context.Context, req *pb.ListAddressRangesRequest) (*pb.ListAddressRangesResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	ranges, next, err := paginate(v.AddressRanges(), req.GetPageSize(), req.GetPageToken(),
		func(r *cairn.AddressRange) string { return r.Name }, func(r *cairn.AddressRange) *pb.AddressRange { return addressRangePB(v, r) })
	return &pb.ListAddressRangesResponse{Ranges: ranges, NextPageToken: next}, err
}

// RemoveAddressRange removes a range of service addresses.
func (s *networkService) RemoveAddressRange(ctx context.Context, req *pb.RemoveAddressRangeRequest) (*pb.RemoveAddressRangeResponse, error) {
	if err := checkName(cairn.KindAddressRange, req.GetName()); err != nil {
		return nil, err
	}
	_, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.RemoveAddressRange{Name: req.GetName(), KeepAssigned: req.GetKeepAssigned()}))
	return &pb.RemoveAddressRangeResponse{}, err
}

// AssignServiceAddress gives an existing share an address of a range.
func (s *networkService) AssignServiceAddress(ctx context.Context, req *pb.AssignServiceAddressRequest) (*pb.AssignServiceAddressResponse, error) {
	command := func(id cairn.ShareID) fsm.Command { return &fsm.AssignServiceAddress{Share: id} }
	out, _, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(_ *fsm.View, share *cairn.Share) (fsm.Command, error) { return command(share.ID), nil }, command)
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	share, err := lookUpSharePB(v, out.id)
	return &pb.AssignServiceAddressResponse{Share: share}, err
}

// missingAddressAdvice says how a share without a service address gets one.
func missingAddressAdvice(v *fsm.View, s *cairn.Share) string {
	if v.ShouldGetAddress(s) {
		return `set its address to "auto", and connect its clients again`
	}
	return "an administrator can add an address range"
}

// newShareAddressNotes warns about a file share that would fail over without its clients.
func newShareAddressNotes(v *fsm.View, share *pb.Share, replicas int) []string {
	s := v.Share(cairn.ShareID(share.GetId()))
	if s == nil || s.IsVolume() || replicas < 2 || !v.CanGetAddress(s) {
		return nil
	}
	return []string{"warning: it has no service address, so its clients cannot follow a failover; " + missingAddressAdvice(v, s)}
}

// attachmentAddressNotes explains why a host has got no service address, although there is a range.
func (s *Server) attachmentAddressNotes(v *fsm.View, rule *cairn.AccessRule) []string {
	volume := v.Share(rule.Share)
	if rule.ReplaysWrites || volume == nil || !v.ShouldGetAddress(volume) {
		return nil
	}
	why := missingAddressAdvice(v, volume)
	if err := s.cfg.State.Machine().DryRun(fsm.Meta{At: s.nowNanos()}, &fsm.AssignServiceAddress{Share: volume.ID}).Err; err != nil {
		why = strings.TrimPrefix(err.Error(), volume.Ref().String()+": ")
	}
	return []string{fmt.Sprintf("warning: without a service address, host %s cannot follow a failover; %s", rule.Who, why)}
}

// awaitsAssignedAddress reports whether the node has yet to apply the address that came with a new
// attachment. Its targets would tie the host to that node.
func (c *connection) awaitsAssignedAddress(v *fsm.View) bool {
	isNew := c.rule.State == cairn.RuleQueuedToApply || c.rule.State == cairn.RuleApplying
	return isNew && v.HasAssignedAddress(c.rule.Share) && c.targets[0].Hostname() != v.ServiceAddress(c.rule.Share).Addr().String()
}
