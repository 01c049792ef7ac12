package server

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// PlanBackups sets or removes a share's backup schedule.
func (s *backupService) PlanBackups(ctx context.Context, req *pb.PlanBackupsRequest) (*pb.PlanBackupsResponse, error) {
	times, err := s.parseSchedule(req.GetWhen(), req.GetKeep())
	if err != nil {
		return nil, err
	}
	if req.GetRepository() != "" {
		if err := checkRepositoryName(req.GetRepository()); err != nil {
			return nil, err
		}
	}
	plan := cairn.BackupPlan{When: times.When, Keep: times.Keep, Repository: req.GetRepository()}
	command := func(id cairn.ShareID) fsm.Command { return &fsm.PlanBackups{Share: id, Plan: plan} }
	out, share, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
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
	return &pb.PlanBackupsResponse{Plan: backupPlanPB(share, plan)}, nil
}

func backupPlanPB(share *cairn.Share, plan cairn.BackupPlan) *pb.BackupPlan {
	if plan == (cairn.BackupPlan{}) {
		return nil
	}
	return &pb.BackupPlan{
		Share: qualifiedShareName(share), ShareId: string(share.ID), Project: string(share.Project),
		When: plan.When, Keep: plan.Keep, Repository: plan.Repository,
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
		if plan := backupPlanPB(share, share.Backups); plan != nil {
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
