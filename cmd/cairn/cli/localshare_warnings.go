package cli

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const defaultTypeRef = string(cairn.KindType) + "/" + cairn.DefaultType

// warnIfLocalSharesLackSchedules names the local-shares of the project that have no schedule where the
// default type has one. Release 0.4.0 gave that type to shares that requested the default one. It did
// not record which, so only their owners can correct it.
func (r *runner) warnIfLocalSharesLackSchedules(ctx context.Context, project string) {
	lacking, err := r.findLocalSharesWithoutSchedules(ctx, project)
	if err != nil {
		r.notef("warning: cannot check whether the shares of type %s lack schedules: %s", cairn.LocalShareType, err)
	}
	for _, kind := range []string{"backup", "snapshot"} {
		if names := lacking[kind]; len(names) > 0 {
			r.notef("warning: the %s schedule of type %s omits %s: release 0.4.0 may have chosen type %s instead; change the type to %[2]s, or set a schedule for each, which may be never",
				kind, cairn.DefaultType, namelist.Join(names), cairn.LocalShareType)
		}
	}
}

// findLocalSharesWithoutSchedules returns their names under the keys "backup" and "snapshot".
func (r *runner) findLocalSharesWithoutSchedules(ctx context.Context, project string) (map[string][]string, error) {
	defaults, err := r.GetType(ctx, &pb.GetTypeRequest{Name: cairn.DefaultType})
	if err == nil { // A cluster stores this type with its first share, so most need no list of shares.
		_, err = r.GetType(ctx, &pb.GetTypeRequest{Name: cairn.LocalShareType})
	}
	if errors.Is(err, cairn.ErrNotFound) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	shares, err := r.listAllSharePages(ctx, &pb.ListSharesRequest{Project: project, Format: string(cairn.FormatFiles)})
	shares = slices.DeleteFunc(shares, func(s *pb.Share) bool { return s.GetType() != cairn.LocalShareType })
	if len(shares) == 0 {
		return nil, err
	}
	schedules, err := r.listSchedules(ctx, &pb.ListSchedulesRequest{Project: project})
	if err != nil {
		return nil, err
	}
	isScheduled := map[string]bool{}
	for _, s := range schedules {
		isScheduled[cmp.Or(s.GetTargetId(), s.GetTarget())] = true
	}
	lacking := map[string][]string{}
	for _, s := range shares {
		name := shareRef(s) + " of project " + s.GetProject()
		if defaults.GetType().GetBackupSchedule().GetRepository() != "" && s.GetBackupSchedule().GetWhen() == "" {
			lacking["backup"] = append(lacking["backup"], name)
		}
		if isScheduled[defaultTypeRef] && !isScheduled[s.GetId()] && !isScheduled[string(cairn.KindType)+"/"+s.GetType()] {
			lacking["snapshot"] = append(lacking["snapshot"], name)
		}
	}
	return lacking, nil
}

// isDefaultScheduleSetBy reports whether the request sets a schedule of the default type.
func isDefaultScheduleSetBy(request any) bool {
	switch in := request.(type) {
	case *pb.UpdateTypeRequest:
		return in.GetType() == cairn.DefaultType && in.GetBackupSchedule().GetRepository() != ""
	case *pb.SetScheduleRequest:
		return in.GetTarget() == defaultTypeRef && in.GetWhen() != ""
	}
	return false
}
