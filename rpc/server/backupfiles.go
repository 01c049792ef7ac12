package server

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Each read of a backup's files runs restic, which holds the repository's index in memory.
const (
	maxBackupReadsPerUser = 4
	maxMemberBackupReads  = 8 // for all callers together who are not operators
	defaultBackupPageRows = 5000
	maxBackupPageRows     = 50000
	maxBackupPageBytes    = 2 << 20
	// backupStallFactor extends the timeout of a stalled download, because restic first loads that index.
	backupStallFactor = 10
)

// BackupFiles is an optional interface of Backups that reads single files, on the local node.
type BackupFiles interface {
	// ListFiles calls visit for each entry of a directory, in the byte order of their names.
	ListFiles(ctx context.Context, repository, backup, path string, visit func(*pb.SnapshotFile)) error
	// ReadFile passes a file or an archive of a directory to send. It returns nil only if that is complete.
	ReadFile(ctx context.Context, repository, backup, path string, send func(*pb.ReadBackupFileResponse) error) error
}

// backupFileRequest is a request that names a path in a backup.
type backupFileRequest interface {
	GetRepository() string
	GetId() string
	GetPath() []byte
}

// ListBackupFiles returns a page of a directory in a backup.
func (s *backupService) ListBackupFiles(ctx context.Context, req *pb.ListBackupFilesRequest) (*pb.ListBackupFilesResponse, error) {
	_, after, err := parsePage(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	page, size := &pb.ListBackupFilesResponse{}, 0
	maxRows := int(min(cmp.Or(req.GetPageSize(), defaultBackupPageRows), maxBackupPageRows))
	add := func(file *pb.SnapshotFile) {
		switch {
		case page.NextPageToken != "" || bytes.Compare(file.GetName(), after) <= 0:
		case len(page.Files) == maxRows || size > maxBackupPageBytes:
			page.NextPageToken = base64.RawURLEncoding.EncodeToString(page.Files[len(page.Files)-1].GetName())
		default:
			page.Files, size = append(page.Files, file), size+proto.Size(file)
		}
	}
	err = s.withBackupFiles(ctx, req, func(files BackupFiles, backup *pb.Backup) error {
		page.Backup = backup
		return files.ListFiles(ctx, req.GetRepository(), backup.GetId(), string(req.GetPath()), add)
	})
	if err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	return page, nil
}

// ReadBackupFile streams a file or directory from a backup.
func (s *backupService) ReadBackupFile(req *pb.ReadBackupFileRequest, stream pb.BackupService_ReadBackupFileServer) error {
	caller := callerOf(stream.Context())
	return runDownload(stream.Context(), backupStallFactor*s.timeouts.stall, func(ctx context.Context, noteProgress func()) error {
		return s.withBackupFiles(ctx, req, func(files BackupFiles, backup *pb.Backup) error {
			return files.ReadFile(ctx, req.GetRepository(), backup.GetId(), string(req.GetPath()), func(part *pb.ReadBackupFileResponse) error {
				if err := cmp.Or(caller.recheckRights(s.cfg.State.View(), s.nowNanos()), s.checkRepositoryAccess(caller, req.GetRepository())); err != nil {
					return err
				}
				defer noteProgress()
				return stream.Send(part)
			})
		})
	})
}

// withBackupFiles calls read if the caller could restore the backup, and is within the limits.
func (s *backupService) withBackupFiles(ctx context.Context, req backupFileRequest, read func(BackupFiles, *pb.Backup) error) error {
	caller := callerOf(ctx)
	if err := cmp.Or(s.checkRepositoryAccess(caller, req.GetRepository()), checkFilePathLength(req.GetPath())); err != nil {
		return err
	}
	files, ok := s.cfg.Backups.(BackupFiles)
	if !ok {
		return fmt.Errorf("files of backups: %w", cairn.ErrNotSupported)
	}
	release, err := s.backupReads.acquire("user "+caller.claim.person(), maxBackupReadsPerUser)
	if err != nil {
		return err
	}
	defer release()
	if !caller.canUseAllBackups() {
		release, err := s.backupReads.acquire("role member", maxMemberBackupReads)
		if err != nil {
			return err
		}
		defer release()
	}
	backup, err := s.findBackup(ctx, req.GetRepository(), req.GetId())
	if err != nil {
		return err
	}
	if err := read(files, backup); err != nil {
		return fmt.Errorf("backup %s@%s: %w", backup.GetShare(), backup.GetId(), err)
	}
	return nil
}
