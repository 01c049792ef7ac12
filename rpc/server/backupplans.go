package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// PlanBackups sets or removes a share's backup schedule.
func (s *backupService) PlanBackups(ctx context.Context, req *pb.PlanBackupsRequest) (*pb.PlanBackupsResponse, error) {
	plan, err := s.parseBackupSchedule(&pb.BackupSchedule{When: req.GetWhen(), Keep: req.GetKeep(), Repository: req.GetRepository()})
	if err != nil {
		return nil, err
	}
	command := func(id cairn.ShareID) fsm.Command { return &fsm.PlanBackups{Share: id, Plan: plan} }
	out, share, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			if plan.When == cairn.Never && v.CommandVersion() < fsm.InheritedBackupsVersion {
				plan = cairn.BackupPlan{} // The share can inherit nothing yet.
			}
			return command(share.ID), s.checkCanBackUp(ctx, v, share, plan.Repository)
		}, command)
	if err != nil {
		return nil, err
	}
	if !out.isDryRun || share == nil {
		if share = out.view.Share(cairn.ShareID(out.id)); share == nil {
			return nil, objectDeletedError(cairn.KindShare, out.id)
		}
	}
	planned := *share
	planned.Backups = plan
	return &pb.PlanBackupsResponse{Plan: backupPlanPB(out.view, &planned)}, nil
}

// parseBackupSchedule validates a schedule, which may be nil.
func (s *Server) parseBackupSchedule(in *pb.BackupSchedule) (cairn.BackupPlan, error) {
	times, err := s.parseSchedule(in.GetWhen(), in.GetKeep())
	if err == nil && in.GetRepository() != "" {
		err = checkRepositoryName(in.GetRepository())
	}
	return cairn.BackupPlan{When: times.When, Keep: times.Keep, Repository: in.GetRepository()}, err
}

// parseInheritedBackupSchedule validates the schedule of a project or type. Its shares may be on any
// node, so one node with the repository is enough. On the other nodes, they report a failure.
func (s *Server) parseInheritedBackupSchedule(ctx context.Context, in *pb.BackupSchedule) (cairn.BackupPlan, error) {
	plan, err := s.parseBackupSchedule(in)
	checker, ok := s.cfg.Backups.(BackupChecker)
	if err != nil || !ok || plan.Repository == "" {
		return plan, err
	}
	if err = checker.CheckRepository(ctx, s.cfg.Self, plan.Repository); err == nil {
		return plan, nil
	}
	for node := range s.cfg.State.View().StorageNodes() {
		if node.ID != s.cfg.Self && node.State == cairn.NodeUp && checker.CheckRepository(ctx, node.ID, plan.Repository) == nil {
			return plan, nil
		}
	}
	return plan, err
}

// parseTypeBackupSchedule is like parseInheritedBackupSchedule, but treats "never" as no schedule,
// because a type inherits none.
func (s *Server) parseTypeBackupSchedule(ctx context.Context, in *pb.BackupSchedule) (cairn.BackupPlan, error) {
	plan, err := s.parseInheritedBackupSchedule(ctx, in)
	if plan == (cairn.BackupPlan{When: cairn.Never}) {
		plan.When = ""
	}
	return plan, err
}

// checkMayChangeBackupsByRetype rejects a retype that would start, end or replace a schedule whose
// repository is closed to the caller. A shorter retention would delete backups in that repository.
func (s *Server) checkMayChangeBackupsByRetype(c *caller, v *fsm.View, share *cairn.Share, to *cairn.ShareType) error {
	retyped := *share
	retyped.Type = to.Name
	old, next := v.BackupPlanOf(share), v.BackupPlanOf(&retyped)
	if old == next || !s.isClosedTo(c, old) && !s.isClosedTo(c, next) {
		return nil
	}
	return fmt.Errorf("%s: type %s has another backup schedule than type %s; this change needs role operator or higher: %w", share.Ref(), to.Name, share.Type, cairn.ErrDenied)
}

// checkMayDropBackupsByTransfer protects the backups of a share's own schedule, which a transfer
// clears. After a transfer back, an inherited schedule in the same repository would expire them.
func (s *Server) checkMayDropBackupsByTransfer(c *caller, v *fsm.View, share *cairn.Share) error {
	cleared := *share
	cleared.Backups = cairn.BackupPlan{}
	if !s.isClosedTo(c, share.Backups) || v.BackupPlanOf(&cleared).Repository != share.Backups.Repository {
		return nil
	}
	return fmt.Errorf("%s: has its own backup schedule, which a transfer would end; this change needs role operator or higher: %w", share.Ref(), cairn.ErrDenied)
}

func (s *Server) isClosedTo(c *caller, plan cairn.BackupPlan) bool {
	return plan.Repository != "" && s.checkRepositoryAccess(c, plan.Repository) != nil
}

func backupSchedulePB(plan cairn.BackupPlan) *pb.BackupSchedule {
	if plan == (cairn.BackupPlan{}) {
		return nil
	}
	return &pb.BackupSchedule{When: plan.When, Keep: plan.Keep, Repository: plan.Repository}
}

// resolveBackupSchedule returns the schedule that applies to a share, or nil, and its origin.
func resolveBackupSchedule(v *fsm.View, share *cairn.Share) (_ *pb.BackupSchedule, inheritedFrom string) {
	plan, from := v.ResolveBackupPlan(share)
	if from.Kind != "" {
		inheritedFrom = from.String()
	}
	return backupSchedulePB(plan), inheritedFrom
}

func backupPlanPB(v *fsm.View, share *cairn.Share) *pb.BackupPlan {
	plan, from := resolveBackupSchedule(v, share)
	if plan == nil {
		return nil
	}
	return &pb.BackupPlan{
		Share: qualifiedShareName(share), ShareId: string(share.ID), Project: string(share.Project),
		When: plan.GetWhen(), Keep: plan.GetKeep(), Repository: plan.GetRepository(), InheritedFrom: from,
	}
}

// ListBackupPlans returns the backup schedules of shares.
func (s *backupService) ListBackupPlans(ctx context.Context, req *pb.ListBackupPlansRequest) (*pb.ListBackupPlansResponse, error) {
	project, err := callerOf(ctx).resolveProjectOrWildcard(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response := &pb.ListBackupPlansResponse{}
	for share := range v.Shares(project) {
		if plan := backupPlanPB(v, share); plan != nil {
			plan.Failure = backupFailure(v, share)
			response.Plans = append(response.Plans, plan)
		}
	}
	if req.GetReadRepositories() {
		s.addRuns(ctx, response.GetPlans())
	}
	return response, nil
}

// backupFailure returns the error that the share's node has reported for its backup schedule.
func backupFailure(v *fsm.View, share *cairn.Share) string {
	if active := v.Replica(share.Active); active != nil {
		if failure := v.LoopFailure(active.Node, cairn.LoopID{Loop: cairn.LoopBackup, Instance: string(share.ID)}); failure != nil {
			return failure.Message
		}
	}
	return ""
}

// addRuns reads each repository of the plans once. Only a repository records when a schedule last
// succeeded.
func (s *backupService) addRuns(ctx context.Context, plans []*pb.BackupPlan) {
	plans = slices.DeleteFunc(slices.Clone(plans), func(p *pb.BackupPlan) bool { return p.GetWhen() == cairn.Never })
	var names []string
	for _, plan := range plans {
		names = append(names, plan.GetRepository())
	}
	slices.Sort(names)
	type key struct{ repository, share string }
	newest, unreadable := map[key]int64{}, map[string]error{}
	for _, listing := range s.listRepositories(ctx, slices.Compact(names)) {
		unreadable[listing.name] = listing.err
		for _, b := range listing.backups {
			at, err := time.Parse(time.RFC3339, b.GetCreatedAt())
			if err != nil {
				unreadable[listing.name] = err
			} else if k := (key{listing.name, b.GetShareId()}); b.GetScheduled() {
				newest[k] = max(newest[k], at.UnixNano())
			}
		}
	}
	for _, plan := range plans {
		if err := unreadable[plan.GetRepository()]; err != nil {
			plan.Runs = &pb.BackupRuns{Error: err.Error()}
			continue
		}
		last := newest[key{plan.GetRepository(), plan.GetShareId()}]
		plan.Runs = &pb.BackupRuns{LastAt: formatTimestamp(last), NextAt: s.formatNextRun(plan.GetWhen(), last)}
	}
}
