package server

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

// SetSchedule sets or removes the snapshot schedule of a share, group or share type.
func (s *snapshotService) SetSchedule(ctx context.Context, req *pb.SetScheduleRequest) (*pb.SetScheduleResponse, error) {
	plan, err := s.parseSchedule(req.GetWhen(), req.GetKeep())
	if err != nil {
		return nil, err
	}
	if plan.Lock, err = parseLock(req.GetLockSeconds()); err != nil {
		return nil, err
	}
	if name, isType := strings.CutPrefix(req.GetTarget(), string(cairn.KindType)+"/"); isType {
		return s.setTypeSchedule(ctx, req.GetMutation(), name, plan)
	}
	if isGroupRef(req.GetTarget()) {
		return s.setGroupSchedule(ctx, req, plan)
	}
	command := func(id cairn.ShareID) fsm.Command { return &fsm.SetSchedule{Share: id, Schedule: plan} }
	out, share, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetTarget(), req.GetProject(),
		func(_ *fsm.View, share *cairn.Share) (fsm.Command, error) { return command(share.ID), nil }, command)
	if err != nil {
		return nil, err
	}
	row := out.view.Share(cairn.ShareID(out.id))
	switch {
	case out.isDryRun:
		preview := *share
		preview.Schedule = plan
		row = &preview
	case row == nil:
		return nil, objectDeletedError(cairn.KindShare, out.id)
	}
	return &pb.SetScheduleResponse{Schedule: s.schedulePB(out.view, row)}, nil
}

// setTypeSchedule sets the default snapshot schedule for all shares of a type, in every project.
func (s *snapshotService) setTypeSchedule(ctx context.Context, m *pb.Mutation, name string, plan cairn.Schedule) (*pb.SetScheduleResponse, error) {
	caller := callerOf(ctx)
	if caller.boundProject() != "" || roleRank[caller.user.Role] < roleRank[cairn.UserAdmin] {
		return nil, fmt.Errorf("type %s: only an administrator can set its schedule, because it applies to all projects: %w", quoteTruncated(name), cairn.ErrDenied)
	}
	out, err := s.commitMutation(ctx, typeChange(m, name, func(name string) fsm.Command { return &fsm.SetSchedule{Type: name, Schedule: plan} }))
	if err != nil {
		return nil, err
	}
	return &pb.SetScheduleResponse{Schedule: typeSchedulePB(&cairn.ShareType{Name: out.id, Schedule: plan})}, nil
}

// isGroupRef reports whether target has the form group/NAME.
func isGroupRef(target string) bool { return strings.HasPrefix(target, string(cairn.KindGroup)+"/") }

func (s *snapshotService) setGroupSchedule(ctx context.Context, req *pb.SetScheduleRequest, plan cairn.Schedule) (*pb.SetScheduleResponse, error) {
	command := func(id cairn.GroupID) fsm.Command { return &fsm.SetSchedule{Group: id, Schedule: plan} }
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			g, err := callerOf(ctx).findGroup(v, req.GetTarget(), req.GetProject())
			if err != nil {
				return nil, err
			}
			return command(g.ID), nil
		},
		replay: func(id string) fsm.Command { return command(cairn.GroupID(id)) },
	})
	if err != nil {
		return nil, err
	}
	group := out.view.Group(cairn.GroupID(out.id))
	if group == nil {
		return nil, objectDeletedError(cairn.KindGroup, out.id)
	}
	row := *group
	row.Schedule = plan
	return &pb.SetScheduleResponse{Schedule: s.groupSchedulePB(&row)}, nil
}

// parseSchedule validates a new schedule of snapshots or backups.
func (s *Server) parseSchedule(when, keep string) (plan cairn.Schedule, err error) {
	plan = cairn.Schedule{When: when, Keep: keep}
	switch {
	case when == "" && keep == "", when == cairn.Never && keep == "":
		return plan, nil
	case when == "" || when == cairn.Never:
		return plan, fmt.Errorf("keep %s: needs a schedule: %w", quoteTruncated(keep), cairn.ErrInvalid)
	}
	if err := schedule.Check(plan); err != nil {
		return plan, err
	}
	// Reject schedules that use months until all nodes are upgraded. An older node would silently
	// skip such a schedule.
	if old := s.cfg.State.View().OutdatedNodeNames(fsm.MonthsVersion); len(old) > 0 && schedule.UsesMonths(plan) {
		return plan, fmt.Errorf("schedule: the unit mo needs a newer version on %s; upgrade first, or use 30d: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
	}
	return plan, nil
}

// schedulePB returns the share's effective snapshot schedule, or nil if it has none.
func (s *snapshotService) schedulePB(v *fsm.View, share *cairn.Share) *pb.Schedule {
	plan := v.ScheduleOf(share)
	if share.Schedule.When == cairn.Never {
		plan = share.Schedule
	}
	if plan == (cairn.Schedule{}) {
		return nil
	}
	out := &pb.Schedule{
		Target: share.Ref().String(), TargetId: string(share.ID), Project: string(share.Project),
		When: plan.When, Keep: plan.Keep, LockSeconds: toSeconds(plan.Lock), LastAt: formatTimestamp(share.Scheduled),
	}
	if share.Schedule.When == "" {
		out.Type = share.Type
	}
	out.NextAt = s.formatNextRun(plan.When, share.Scheduled)
	return out
}

// formatNextRun returns when a schedule that ran at the time last is due again, or "" if never.
func (s *Server) formatNextRun(expression string, last int64) string {
	when, err := schedule.ParseWhen(expression)
	if err != nil {
		return ""
	}
	next := when.NextDue(last, time.Unix(0, s.nowNanos()))
	if next.IsZero() {
		return ""
	}
	return formatTimestamp(next.UnixNano())
}

func (s *snapshotService) groupSchedulePB(g *cairn.Group) *pb.Schedule {
	if g.Schedule == (cairn.Schedule{}) {
		return nil
	}
	return &pb.Schedule{
		Target: g.Ref().String(), TargetId: string(g.ID), Project: string(g.Project), When: g.Schedule.When, Keep: g.Schedule.Keep,
		LockSeconds: toSeconds(g.Schedule.Lock), LastAt: formatTimestamp(g.Scheduled), NextAt: s.formatNextRun(g.Schedule.When, g.Scheduled),
	}
}

func typeSchedulePB(t *cairn.ShareType) *pb.Schedule {
	if t.Schedule == (cairn.Schedule{}) {
		return nil
	}
	return &pb.Schedule{Target: string(cairn.KindType) + "/" + t.Name, When: t.Schedule.When, Keep: t.Schedule.Keep, LockSeconds: toSeconds(t.Schedule.Lock)}
}

// ListSchedules returns a page of snapshot schedules, or the effective schedule of one share or
// group.
func (s *snapshotService) ListSchedules(ctx context.Context, req *pb.ListSchedulesRequest) (*pb.ListSchedulesResponse, error) {
	caller := callerOf(ctx)
	project, err := caller.resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	if req.GetShare() != "" {
		found, err := s.findSnapshotSchedule(v, caller, req.GetShare(), string(project))
		if err != nil || found == nil {
			return &pb.ListSchedulesResponse{}, err
		}
		return &pb.ListSchedulesResponse{Schedules: []*pb.Schedule{found}}, nil
	}
	found, next, err := paginate(s.allSchedules(v, caller, project), req.GetPageSize(), req.GetPageToken(),
		func(item keyedSchedule) string { return item.key }, func(item keyedSchedule) *pb.Schedule { return item.schedule })
	return &pb.ListSchedulesResponse{Schedules: found, NextPageToken: next}, err
}

// findSnapshotSchedule returns the effective schedule of a share or group, or nil if it has none.
func (s *snapshotService) findSnapshotSchedule(v *fsm.View, caller *caller, target, project string) (*pb.Schedule, error) {
	if isGroupRef(target) {
		group, err := caller.findGroup(v, target, project)
		if err != nil {
			return nil, err
		}
		return s.groupSchedulePB(group), nil
	}
	share, err := caller.findShare(v, target, project)
	if err != nil {
		return nil, err
	}
	return s.schedulePB(v, share), nil
}

// keyedSchedule is a schedule with its pagination key.
type keyedSchedule struct {
	key      string
	schedule *pb.Schedule
}

// allSchedules yields all snapshot schedules: first those of share types, then those set directly
// on shares, then those of groups.
func (s *snapshotService) allSchedules(v *fsm.View, caller *caller, project cairn.ProjectID) iter.Seq[keyedSchedule] {
	return func(yield func(keyedSchedule) bool) {
		for t := range filter(v.Types(), caller.canSeeType) {
			if found := typeSchedulePB(t); found != nil && !yield(keyedSchedule{"0" + t.Name, found}) {
				return
			}
		}
		for share := range filter(v.Shares(project), caller.canSeeShare) {
			key := "1" + string(share.Project) + "\x00" + share.Name + "\x00" + string(share.Format)
			if share.Schedule.When != "" && !yield(keyedSchedule{key, s.schedulePB(v, share)}) {
				return
			}
		}
		for group := range filter(v.Groups(project), caller.canSeeGroup) {
			if found := s.groupSchedulePB(group); found != nil && !yield(keyedSchedule{"2" + string(group.Project) + "\x00" + group.Name, found}) {
				return
			}
		}
	}
}
