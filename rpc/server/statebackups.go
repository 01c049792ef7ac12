package server

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/schedule"
)

// defaultStateKeep returns the rules of the default retention that the schedule runs often enough for.
func defaultStateKeep(when string) string {
	for _, keep := range []string{"24x1h,14x1d,8x1w", "14x1d,8x1w"} {
		if schedule.Check(cairn.Schedule{When: when, Keep: keep}) == nil {
			return keep
		}
	}
	return "8"
}

// PlanStateBackups sets or ends the schedule by which the cluster saves its state.
func (s *clusterService) PlanStateBackups(ctx context.Context, req *pb.PlanStateBackupsRequest) (_ *pb.PlanStateBackupsResponse, err error) {
	var plan cairn.BackupPlan
	switch isNever := req.GetWhen() == cairn.Never; {
	case isNever && req.GetRepository() == "" && req.GetKeep() == "" && !req.GetNewPassphrase():
	case isNever || req.GetWhen() == "" || req.GetRepository() == "":
		return nil, fmt.Errorf("backups of the state: want a schedule and a repository, or only %q: %w", cairn.Never, cairn.ErrInvalid)
	default:
		in := &pb.BackupSchedule{When: req.GetWhen(), Keep: cmp.Or(req.GetKeep(), defaultStateKeep(req.GetWhen())), Repository: req.GetRepository()}
		if plan, err = s.parseBackupSchedule(in); err != nil {
			return nil, err
		}
	}
	response, command := &pb.PlanStateBackupsResponse{PassphraseChanged: req.GetNewPassphrase()}, &fsm.PlanStateBackups{Plan: plan}
	if req.GetNewPassphrase() {
		command.Salt = rand.Text()
	}
	out, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), command))
	if err == nil && !out.isDryRun && plan.When != "" {
		response.Passphrase, err = seal.Key(s.cfg.AttachmentKey).StatePassphrase(out.view.StateBackups().Salt)
	}
	return response, err
}

// ConfirmRestore lets a restored cluster change its repositories.
func (s *clusterService) ConfirmRestore(ctx context.Context, req *pb.ConfirmRestoreRequest) (*pb.ConfirmRestoreResponse, error) {
	_, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.SetOwnership{IsConfirmed: true}))
	return &pb.ConfirmRestoreResponse{}, err
}

// ResumeRestore gives a backup to the share of a rebuilt cluster that waits for one.
func (s *backupService) ResumeRestore(ctx context.Context, req *pb.ResumeRestoreRequest) (*pb.ResumeRestoreResponse, error) {
	if err := s.checkRepositoryAccess(callerOf(ctx), req.GetRepository()); err != nil {
		return nil, err
	}
	from, err := s.findBackup(ctx, req.GetRepository(), req.GetId())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	// A share that waits for a backup can be neither transferred nor retyped.
	switch share := v.Share(cairn.ShareID(from.GetShareId())); {
	case share == nil:
	case string(share.Project) != from.GetProject():
		// The share's rules must not expose the data of a project that had it before or after a transfer.
		return nil, fmt.Errorf("backup %s: belongs to project %s, but %s is in project %s; restore the backup as a new share: %w",
			from.GetId(), from.GetProject(), share.Ref(), share.Project, cairn.ErrPrecondition)
	case from.GetEncrypted() && !share.IsEncrypted():
		return nil, fmt.Errorf("backup %s: is of encrypted data, but %s is not encrypted; restore the backup under another name, with an encrypted type: %w",
			from.GetId(), share.Ref(), cairn.ErrPrecondition)
	}
	out, err := s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.ResumeRefill{
		Share: cairn.ShareID(from.GetShareId()), Repository: req.GetRepository(), Backup: from.GetId(), Size: from.GetSize(),
	}))
	if err != nil {
		return nil, err
	}
	return &pb.ResumeRestoreResponse{Task: out.taskPB()}, nil
}

func stateBackupsPB(v *fsm.View) *pb.StateBackups {
	b := v.StateBackups()
	return &pb.StateBackups{Repository: b.Plan.Repository, When: b.Plan.When, Keep: b.Plan.Keep, SavedAt: formatTimestamp(b.SavedAt), LacksKeys: v.HasUnsavedKeys()}
}
