package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// saved are the backups in repository offsite: three of docs, two of them of one day, and one of a volume.
func saved() []*pb.Backup {
	of := func(share, id, protocol string, age time.Duration) *pb.Backup {
		return &pb.Backup{
			Id: id, Repository: "offsite", Share: share, Project: "default", ShareId: docsID, Protocol: protocol, Type: "default", Size: 1 << 30, CreatedAt: ago(age), Host: "n1.example",
		}
	}
	return []*pb.Backup{
		of("docs", "4bba301e", "webdav", 50*time.Hour), of("volume/db", "590c8fc8", "nbd", 40*time.Hour),
		of("docs", "9f0bc19e", "webdav", 3*time.Hour), of("docs", "a1b2c3d4", "webdav", time.Hour),
	}
}

func (l *lab) CreateBackup(_ context.Context, in *pb.CreateBackupRequest) (*pb.CreateBackupResponse, error) {
	if in.GetNoWait() {
		return &pb.CreateBackupResponse{Task: &pb.Task{Id: "task-1", Share: docsID, Kind: "backup", State: "running", Step: "starting", StartedAt: ago(0)}}, nil
	}
	made := saved()[3]
	made.CreatedAt, made.Bytes, made.Stored = ago(0), 3<<30, 12<<20
	return &pb.CreateBackupResponse{Backup: made}, nil
}

func (l *lab) ListBackups(_ context.Context, in *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	if in.GetRepository() == "new" {
		return &pb.ListBackupsResponse{}, nil
	}
	return &pb.ListBackupsResponse{Backups: saved()}, nil
}

func (l *lab) DeleteBackup(context.Context, *pb.DeleteBackupRequest) (*pb.DeleteBackupResponse, error) {
	return &pb.DeleteBackupResponse{}, nil
}

// RestoreBackup answers as an earlier release does if the name is "old".
func (l *lab) RestoreBackup(_ context.Context, in *pb.RestoreBackupRequest) (*pb.RestoreBackupResponse, error) {
	return locked(l, func() (*pb.RestoreBackupResponse, error) {
		if in.GetName() == "old" {
			return nil, errs.ToStatus(fmt.Errorf("share: name or ID is missing: %w", cairn.ErrInvalid))
		}
		if _, err := l.findShare(in.GetName()); err == nil {
			return nil, errs.ToStatus(fmt.Errorf("share/%s: %w", in.GetName(), cairn.ErrExists))
		}
		share := docsShare()
		if in.GetBackup().GetProtocol() == "nbd" {
			share = dbVolume()
		}
		share.Id, share.Name, share.CreatedAt = mediaID+"9", in.GetName(), ago(0)
		l.shares = append(l.shares, share)
		task := &pb.Task{Id: "task-1", Share: share.GetId(), Kind: "restore", State: "succeeded"}
		return &pb.RestoreBackupResponse{Share: share, Task: task}, nil
	})
}

func (l *lab) PlanBackups(_ context.Context, in *pb.PlanBackupsRequest) (*pb.PlanBackupsResponse, error) {
	if in.GetWhen() == "" {
		return &pb.PlanBackupsResponse{}, nil
	}
	return &pb.PlanBackupsResponse{Plan: &pb.BackupPlan{Share: in.GetShare(), Project: "default", When: in.GetWhen(), Keep: in.GetKeep(), Repository: in.GetRepository()}}, nil
}

func (l *lab) ListBackupPlans(context.Context, *pb.ListBackupPlansRequest) (*pb.ListBackupPlansResponse, error) {
	return &pb.ListBackupPlansResponse{Plans: []*pb.BackupPlan{
		{Share: "docs", Project: "default", When: "1d", Keep: "14x1d", Repository: "offsite"}, {Share: "volume/db", Project: "default", When: "1w", Keep: "8", Repository: "offsite"},
	}}, nil
}
