package server

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Backups are copies of shares outside the cluster. The node that serves a share makes and restores them, with its own configuration.
type Backups interface {
	// Save has a node back up a share that it serves.
	Save(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository string) (*pb.Backup, error)
	// Load has a node fill a share that it serves, and that is empty.
	Load(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, backup string) error
	// List and Delete use this node's configuration.
	List(ctx context.Context, repository string) ([]*pb.Backup, error)
	Delete(ctx context.Context, repository, backup string) error
}

// BackupChecker is an optional interface of Backups.
type BackupChecker interface {
	// CheckRepository returns cairn.ErrPrecondition if a node's configuration lacks the repository.
	CheckRepository(ctx context.Context, node cairn.NodeID, repository string) error
	// ListChecked and LoadChecked are List and Load, and also return warnings for the user.
	ListChecked(ctx context.Context, repository string) ([]*pb.Backup, []string, error)
	LoadChecked(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, backup string) ([]string, error)
}

// backupService implements pb.BackupServiceServer.
type backupService struct {
	pb.UnimplementedBackupServiceServer
	*Server
}

func checkRepository(name string) error { return cairn.CheckName("repository", name) }

// homeOf is the node that serves a share which can be used.
func homeOf(v *fsm.View, share *cairn.Share) (cairn.NodeID, error) {
	if share.Status != cairn.StatusAvailable {
		return "", fmt.Errorf("%s: is %s: %w", share.Ref(), cairn.ShownStatus(share, v.Task(share.ID)), cairn.ErrPrecondition)
	}
	active := v.Replica(share.Active)
	if node := v.Node(active.Node); node == nil || node.State == cairn.NodeDown {
		return "", fmt.Errorf("%s: its node %s is down: %w", share.Ref(), nodeName(v, active.Node), cairn.ErrUnavailable)
	}
	return active.Node, nil
}

// ListBackups is described in the proto file.
func (s *backupService) ListBackups(ctx context.Context, req *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	if err := checkRepository(req.GetRepository()); err != nil {
		return nil, err
	}
	project, err := callerOf(ctx).projects(req.GetProject())
	if err != nil {
		return nil, err
	}
	var all []*pb.Backup
	answer := &pb.ListBackupsResponse{}
	if checker, ok := s.cfg.Backups.(BackupChecker); ok {
		all, answer.Warnings, err = checker.ListChecked(ctx, req.GetRepository())
	} else {
		all, err = s.cfg.Backups.List(ctx, req.GetRepository())
	}
	if err != nil {
		return nil, err
	}
	for _, b := range all {
		if project == "" || b.GetProject() == string(project) {
			answer.Backups = append(answer.Backups, b)
		}
	}
	return answer, nil
}

// DeleteBackup is described in the proto file.
func (s *backupService) DeleteBackup(ctx context.Context, req *pb.DeleteBackupRequest) (*pb.DeleteBackupResponse, error) {
	if err := checkRepository(req.GetRepository()); err != nil {
		return nil, err
	}
	if req.GetMutation().GetDryRun() {
		_, err := s.findBackup(ctx, req.GetRepository(), req.GetId())
		return &pb.DeleteBackupResponse{}, err
	}
	if err := s.cfg.Backups.Delete(ctx, req.GetRepository(), req.GetId()); err != nil {
		return nil, err
	}
	return &pb.DeleteBackupResponse{}, nil
}

// restoreInto serves clients of earlier releases, which create the share themselves. Its name keeps
// the restore away from shares that are in use.
func (s *backupService) restoreInto(ctx context.Context, req *pb.RestoreBackupRequest) (*pb.RestoreBackupResponse, error) {
	v, err := s.view(ctx, nil)
	if err != nil {
		return nil, err
	}
	share, err := callerOf(ctx).share(v, req.GetShare(), "")
	if err != nil {
		return nil, err
	}
	if !strings.HasSuffix(share.Name, cairn.Restoring) {
		return nil, fmt.Errorf("%s: was not created by a restore, because its name does not end with %s: %w", share.Ref(), cairn.Restoring, cairn.ErrPrecondition)
	}
	node, err := homeOf(v, share)
	if err != nil {
		return nil, err
	}
	answer := &pb.RestoreBackupResponse{}
	if req.GetMutation().GetDryRun() {
		return answer, nil
	}
	if checker, ok := s.cfg.Backups.(BackupChecker); ok {
		answer.Warnings, err = checker.LoadChecked(ctx, node, share.ID, req.GetRepository(), req.GetId())
	} else {
		err = s.cfg.Backups.Load(ctx, node, share.ID, req.GetRepository(), req.GetId())
	}
	if err != nil {
		return nil, err
	}
	return answer, nil
}

// PlanBackups is described in the proto file.
func (s *backupService) PlanBackups(ctx context.Context, req *pb.PlanBackupsRequest) (*pb.PlanBackupsResponse, error) {
	times, err := s.parseSchedule(req.GetWhen(), req.GetKeep())
	if err != nil {
		return nil, err
	}
	if req.GetRepository() != "" {
		if err := checkRepository(req.GetRepository()); err != nil {
			return nil, err
		}
	}
	plan := cairn.BackupPlan{When: times.When, Keep: times.Keep, Repository: req.GetRepository()}
	command := func(id cairn.ShareID) fsm.Command { return &fsm.PlanBackups{Share: id, Plan: plan} }
	out, share, err := s.onShare(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			return command(share.ID), s.checkConfigured(ctx, v, share, plan.Repository)
		}, command)
	if err != nil {
		return nil, err
	}
	if !out.dry || share == nil {
		if share = out.view.Share(cairn.ShareID(out.id)); share == nil {
			return nil, gone(cairn.KindShare, out.id)
		}
	}
	return &pb.PlanBackupsResponse{Plan: backupPlanPB(share, plan)}, nil
}

// checkConfigured rejects a repository that the node of the share's active replica does not have.
func (s *backupService) checkConfigured(ctx context.Context, v *fsm.View, share *cairn.Share, repository string) error {
	checker, ok := s.cfg.Backups.(BackupChecker)
	active := v.Replica(share.Active)
	if !ok || repository == "" || active == nil {
		return nil
	}
	if err := checker.CheckRepository(ctx, active.Node, repository); err != nil {
		return fmt.Errorf("%s: %w", share.Ref(), err)
	}
	return nil
}

func backupPlanPB(share *cairn.Share, plan cairn.BackupPlan) *pb.BackupPlan {
	if plan == (cairn.BackupPlan{}) {
		return nil
	}
	return &pb.BackupPlan{Share: callName(share), Project: string(share.Project), When: plan.When, Keep: plan.Keep, Repository: plan.Repository}
}

// ListBackupPlans is described in the proto file.
func (s *backupService) ListBackupPlans(ctx context.Context, req *pb.ListBackupPlansRequest) (*pb.ListBackupPlansResponse, error) {
	project, err := callerOf(ctx).projects(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	answer := &pb.ListBackupPlansResponse{}
	for share := range v.Shares(project) {
		if plan := backupPlanPB(share, share.Backups); plan != nil {
			answer.Plans = append(answer.Plans, plan)
		}
	}
	return answer, nil
}
