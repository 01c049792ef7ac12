package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newTestBackups returns the backups in the repository "offsite": three of the share "docs", two of
// them from the same day, and one of a volume.
func newTestBackups() []*pb.Backup {
	newBackup := func(share, id, protocol string, age time.Duration) *pb.Backup {
		return &pb.Backup{
			Id: id, Repository: "offsite", Share: share, Project: "default", ShareId: docsID, Protocol: protocol, Type: "default", Size: 1 << 30, CreatedAt: timestampAgo(age), Host: "n1.example",
		}
	}
	return []*pb.Backup{
		newBackup("docs", "4bba301e", "webdav", 50*time.Hour), newBackup("volume/db", "590c8fc8", "nbd", 40*time.Hour),
		newBackup("docs", "9f0bc19e", "webdav", 3*time.Hour), newBackup("docs", "a1b2c3d4", "webdav", time.Hour),
	}
}

func (srv *fakeServer) CreateBackup(_ context.Context, in *pb.CreateBackupRequest) (*pb.CreateBackupResponse, error) {
	if in.GetNoWait() {
		return &pb.CreateBackupResponse{Task: &pb.Task{Id: "task-1", Share: docsID, Kind: "backup", State: "running", Step: "starting", StartedAt: timestampAgo(0)}}, nil
	}
	backup := newTestBackups()[3]
	backup.CreatedAt, backup.Bytes, backup.Stored = timestampAgo(0), 3<<30, 12<<20
	return &pb.CreateBackupResponse{Backup: backup}, nil
}

func (srv *fakeServer) ListBackups(_ context.Context, in *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	if in.GetRepository() == "" {
		return &pb.ListBackupsResponse{
			Backups: newTestBackups(), UnreadableRepositories: []string{"usb"}, Warnings: []string{"repository usb: was not listed: no such directory"},
		}, nil
	}
	if in.GetRepository() == "new" || in.GetProject() == "web" {
		return &pb.ListBackupsResponse{}, nil
	}
	return &pb.ListBackupsResponse{Backups: newTestBackups()}, nil
}

func (srv *fakeServer) DeleteBackup(context.Context, *pb.DeleteBackupRequest) (*pb.DeleteBackupResponse, error) {
	return &pb.DeleteBackupResponse{}, nil
}

// RestoreBackup simulates a server of an earlier release if the requested name is "old".
func (srv *fakeServer) RestoreBackup(_ context.Context, in *pb.RestoreBackupRequest) (*pb.RestoreBackupResponse, error) {
	return withLock(srv, func() (*pb.RestoreBackupResponse, error) {
		switch in.GetInPlace() {
		case "":
		case "volume/old":
			return nil, errs.ToStatus(fmt.Errorf("restore: want either the name of a new share, or an existing share: %w", cairn.ErrInvalid))
		default:
			volume := newTestVolume()
			return &pb.RestoreBackupResponse{
				Share: volume, SafetySnapshot: "before-restore-20260301-1200", Notes: []string{"a note"},
				Task: &pb.Task{Id: "task-1", Share: volume.GetId(), Kind: "restore", State: "running"},
			}, nil
		}
		if in.GetName() == "old" {
			return nil, errs.ToStatus(fmt.Errorf("share: name or ID is missing: %w", cairn.ErrInvalid))
		}
		if _, err := srv.findShare(in.GetName()); err == nil {
			return nil, errs.ToStatus(fmt.Errorf("share/%s: %w", in.GetName(), cairn.ErrExists))
		}
		share := newHealthyTestShare()
		if in.GetBackup().GetProtocol() == "nbd" {
			share = newTestVolume()
		}
		share.Id, share.Name, share.CreatedAt = mediaID+"9", in.GetName(), timestampAgo(0)
		srv.shares = append(srv.shares, share)
		task := &pb.Task{Id: "task-1", Share: share.GetId(), Kind: "restore", State: "succeeded"}
		return &pb.RestoreBackupResponse{Share: share, Task: task}, nil
	})
}

func (srv *fakeServer) PlanBackups(_ context.Context, in *pb.PlanBackupsRequest) (*pb.PlanBackupsResponse, error) {
	if in.GetWhen() == "" {
		return &pb.PlanBackupsResponse{}, nil
	}
	return &pb.PlanBackupsResponse{Plan: &pb.BackupPlan{Share: in.GetShare(), Project: "default", When: in.GetWhen(), Keep: in.GetKeep(), Repository: in.GetRepository()}}, nil
}

func (srv *fakeServer) ListBackupPlans(context.Context, *pb.ListBackupPlansRequest) (*pb.ListBackupPlansResponse, error) {
	return &pb.ListBackupPlansResponse{Plans: []*pb.BackupPlan{
		{Share: "docs", Project: "default", When: "1d", Keep: "14x1d", Repository: "offsite"}, {Share: "volume/db", Project: "default", When: "1w", Keep: "8", Repository: "offsite"},
		{Share: "media", Project: "default", When: "1d", Keep: "7", Repository: "offsite", InheritedFrom: "type/default"},
	}}, nil
}

func (srv *fakeServer) GetMemberRepository(context.Context, *pb.GetMemberRepositoryRequest) (*pb.GetMemberRepositoryResponse, error) {
	return &pb.GetMemberRepositoryResponse{Usable: []string{"offsite"}}, nil
}
