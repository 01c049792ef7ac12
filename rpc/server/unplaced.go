package server

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RecordUnplacedShare stores a request that no pool could accept.
func (s *shareService) RecordUnplacedShare(ctx context.Context, req *pb.RecordUnplacedShareRequest) (*pb.RecordUnplacedShareResponse, error) {
	who, in := callerOf(ctx), req.GetAttributes()
	project, err := who.resolveProject(req.GetProject())
	err = cmp.Or(err, who.checkMayPublish(in.GetPublic()), checkBytes("reason", req.GetReason(), fsm.MaxUnplacedReason),
		checkDetails(in.GetDisplayName(), in.GetDescription(), in.GetMetadata(), in.GetAnnotations()))
	for _, text := range []string{in.GetProtocol(), in.GetZone(), in.GetSourceSnapshot(), in.GetSourceShare(), in.GetGroup(), in.GetNetwork()} {
		err = cmp.Or(err, checkBytes("attribute "+quoteTruncated(text), text, cairn.MaxNameLength))
	}
	if err != nil {
		return nil, err
	}
	cmd := &fsm.RecordUnplacedShare{Share: fsm.UnplacedShare{
		ID: cairn.ShareID(newID()), Project: project, DisplayName: in.GetDisplayName(), Description: in.GetDescription(), Protocol: in.GetProtocol(),
		Size: in.GetSize(), Zone: in.GetZone(), Snapshot: in.GetSourceSnapshot(), Source: in.GetSourceShare(), Group: in.GetGroup(), Network: in.GetNetwork(),
		Public: in.GetPublic(), Metadata: in.GetMetadata(), Annotations: in.GetAnnotations(), Adoption: req.GetAdoption(), Reason: req.GetReason(),
	}}
	c := fixedChange(req.GetMutation(), cmd)
	c.build = func(v *fsm.View) (fsm.Command, error) {
		t := v.FindTypeForCreation(in.GetType())
		if t == nil || !who.mayUseAnyType(v) && !t.IsOfferedTo(project) {
			return nil, typeNotFoundError(in.GetType())
		}
		cmd.Share.Type, cmd.Share.TypeID, cmd.Share.Format = t.Name, string(t.ID()), t.Format
		return cmd, nil
	}
	out, err := s.commitMutation(ctx, c)
	if err != nil {
		return nil, err
	}
	share, err := s.changedUnplacedPB(ctx, out)
	return &pb.RecordUnplacedShareResponse{Share: share}, err
}

func (s *Server) changedUnplacedPB(ctx context.Context, out outcome) (*pb.Share, error) {
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	u := callerOf(ctx).findUnplaced(v, out.id)
	if u == nil {
		return nil, objectDeletedError(cairn.KindShare, out.id)
	}
	return unplacedPB(u), nil
}

// findUnplaced returns the unplaced share that ID, share/ID or volume/ID denotes, or nil.
func (c *caller) findUnplaced(v *fsm.View, text string) *fsm.UnplacedShare {
	id, wantsVolume := strings.CutPrefix(strings.TrimPrefix(text, string(cairn.KindShare)+"/"), string(cairn.KindVolume)+"/")
	if u := v.UnplacedShare(cairn.ShareID(strings.ToLower(id))); u != nil && c.canSee(u.Project) && (!wantsVolume || u.Format == cairn.FormatBlock) {
		return u
	}
	return nil
}

func (c *caller) listUnplaced(v *fsm.View, project cairn.ProjectID, format cairn.Format, req *pb.ListSharesRequest) (*pb.ListSharesResponse, error) {
	if req.GetDeleted() || req.GetPublic() || req.GetNetwork() != "" {
		return nil, fmt.Errorf("unplaced: cannot be combined with deleted, public or network: %w", cairn.ErrInvalid)
	}
	rows := filter(v.UnplacedShares(project), func(u *fsm.UnplacedShare) bool { return c.canSee(u.Project) && (format == "" || u.Format == format) })
	key := func(u *fsm.UnplacedShare) string { return string(u.Project) + "\x00" + string(u.ID) }
	shares, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(), key, unplacedPB)
	return &pb.ListSharesResponse{Shares: shares, NextPageToken: next}, err
}

// checkUnplacedCanChange rejects changes of unplaced shares during an upgrade. It must run before a
// request is forwarded, because an older leader would report that the share does not exist.
func (s *Server) checkUnplacedCanChange(ctx context.Context, req any) error {
	id, isNew := "", false
	switch req := req.(type) {
	case *pb.RecordUnplacedShareRequest:
		isNew = true
	case *pb.UpdateShareRequest:
		id = req.GetShare()
	case *pb.DeleteShareRequest:
		id = req.GetShare()
	case *pb.AnnotateRequest:
		id = req.GetId()
	default:
		return nil
	}
	v := s.cfg.State.View()
	old := v.OutdatedNodeNames(fsm.UnplacedVersion)
	if len(old) == 0 || !isNew && callerOf(ctx).findUnplaced(v, id) == nil {
		return nil
	}
	return fmt.Errorf("share or volume that no pool fits: cannot be recorded or changed yet; try again after the upgrade of %s: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
}

func unplacedPB(u *fsm.UnplacedShare) *pb.Share {
	status := "error"
	if u.Adoption {
		status = "manage_error"
	}
	return &pb.Share{
		Id: string(u.ID), Name: string(u.ID), Project: string(u.Project), Creator: u.Creator, CreatedAt: formatTimestamp(u.CreatedAt), Format: string(u.Format),
		Status: "unplaced", ManilaStatus: status, Fault: faultPB(cairn.Fault{Code: cairn.FaultNoSpace, Message: u.Reason, At: u.CreatedAt}),
		DisplayName: new(u.DisplayName), Description: u.Description, Protocol: u.Protocol, Type: u.Type, TypeId: u.TypeID, Size: u.Size, Zone: u.Zone,
		SourceSnapshot: u.Snapshot, SourceShare: u.Source, GroupId: u.Group, NetworkId: u.Network,
		Public: u.Public, Bootable: u.Bootable, Metadata: u.Metadata, Annotations: u.Annotations,
	}
}
