package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// UpdateType changes a share type.
func (s *typeService) UpdateType(ctx context.Context, req *pb.UpdateTypeRequest) (*pb.UpdateTypeResponse, error) {
	backups, err := s.parseTypeBackupSchedule(ctx, req.GetBackupSchedule())
	if err != nil {
		return nil, err
	}
	var old *cairn.ShareType
	update := change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			old = v.FindType(req.GetType())
			return buildTypeUpdate(v, req, backups)
		},
		replay: func(id string) fsm.Command { return &fsm.UpdateType{ID: cairn.TypeID(id)} },
	}
	out, err := s.commitMutation(ctx, update)
	// The command replaces the whole row, so build it again if another update came first.
	for errors.Is(err, cairn.ErrStale) && req.GetVersion() == 0 && ctx.Err() == nil {
		out, err = s.commitMutation(ctx, update)
	}
	if err != nil {
		return nil, err
	}
	t := out.view.FindType(out.id)
	create, isCreation := out.cmd.(*fsm.CreateType)
	switch {
	case isCreation && out.isDryRun:
		return &pb.UpdateTypeResponse{Type: unstoredTypePB(out.view, &create.Type)}, nil
	case t == nil:
		return nil, objectDeletedError(cairn.KindType, out.id)
	case out.isDryRun && !out.replayed:
		t = new(out.cmd.(*fsm.UpdateType).Updated(t))
	}
	return &pb.UpdateTypeResponse{Type: typePB(out.view, t), Notes: typeMarginNotes(old, t)}, nil
}

func buildTypeUpdate(v *fsm.View, req *pb.UpdateTypeRequest, backups cairn.BackupPlan) (fsm.Command, error) {
	if builtIn := v.UnstoredType(req.GetType()); builtIn != nil {
		// A backup schedule or a default must be able to precede the first share, so it stores the type.
		storing := &pb.UpdateTypeRequest{
			Mutation: req.GetMutation(), Type: req.GetType(), Version: req.GetVersion(), BackupSchedule: req.GetBackupSchedule(), AddDefaultFor: req.GetAddDefaultFor(),
		}
		if (req.GetBackupSchedule() != nil || len(req.GetAddDefaultFor()) > 0) && req.GetVersion() <= 1 && proto.Equal(req, storing) {
			builtIn.Backups, builtIn.DefaultFor = backups, sortedProjectIDs(req.GetAddDefaultFor())
			return &fsm.CreateType{Type: *builtIn}, nil
		}
		return nil, fmt.Errorf("type %s: is built in, and can be changed after its first use; until then, create a type with this name to replace it: %w", req.GetType(), cairn.ErrPrecondition)
	}
	old := v.FindType(req.GetType())
	if old == nil {
		return nil, typeNotFoundError(req.GetType())
	}
	t := typePB(v, old)
	if req.GetVersion() != 0 && req.GetVersion() != t.GetVersion() {
		return nil, fmt.Errorf("type %s: has version %d, not %d; read it again: %w", old.Name, t.GetVersion(), req.GetVersion(), cairn.ErrStale)
	}
	applyTypeChanges(t, req)
	row, err := parseShareType(t)
	if err != nil {
		return nil, err
	}
	// typePB shows optional replicas as replication_type=dr. Storing that would exclude the pools
	// that cannot replicate.
	isOptional := old.Replication == cairn.ReplicationNone && v.OffersReplicas(old)
	if isOptional && row.Replication == cairn.ReplicationDR && row.Failover != cairn.FailoverAuto && row.RebuildAfter <= 0 {
		row.Replication, row.OptionalReplicas = cairn.ReplicationNone, true
	}
	// Storing the default that typePB shows would count as a change of the specs.
	unset := row
	if unset.RebuildAfter = 0; old.RebuildAfter == 0 && row.RebuildAfter == int64(v.RebuildAfter(&unset)) {
		row = unset
	}
	row.Revision, row.Backups = old.Revision, old.Backups
	if req.GetBackupSchedule() != nil {
		row.Backups = backups
	}
	return &fsm.UpdateType{ID: old.ID(), Type: row, RequireUnused: req.GetRequireUnused()}, nil
}

func applyTypeChanges(t *pb.ShareType, req *pb.UpdateTypeRequest) {
	if req.Name != nil {
		t.Name = req.GetName()
	}
	if req.DisplayName != nil {
		t.DisplayName = req.DisplayName
	}
	if req.Description != nil {
		t.Description = req.GetDescription()
	}
	if req.Private != nil {
		t.Private = req.GetPrivate()
	}
	t.Projects = slices.DeleteFunc(t.Projects, func(project string) bool { return slices.Contains(req.GetRemoveProjects(), project) })
	t.Projects = append(t.Projects, req.GetAddProjects()...)
	t.DefaultFor = slices.DeleteFunc(t.DefaultFor, func(project string) bool { return slices.Contains(req.GetRemoveDefaultFor(), project) })
	t.DefaultFor = append(t.DefaultFor, req.GetAddDefaultFor()...)
	t.Specs = withChangedKeys(t.Specs, req.GetSetSpecs(), req.GetRemoveSpecs())
	t.Annotations = withChangedKeys(t.Annotations, req.GetSetAnnotations(), req.GetRemoveAnnotations())
}

// withChangedKeys returns a copy of old without the keys in remove, and then with the pairs in set.
func withChangedKeys(old, set map[string]string, remove []string) map[string]string {
	next := map[string]string{}
	maps.Copy(next, old)
	for _, key := range remove {
		delete(next, key)
	}
	maps.Copy(next, set)
	return next
}
