package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Cluster is the part of a cluster node that a Service uses.
type Cluster interface {
	// ReadView returns a linearizable view of the state.
	ReadView(ctx context.Context) (*fsm.View, error)
	Conn(ctx context.Context, node cairn.NodeID) (*grpc.ClientConn, error)
}

// Service gives the API and other nodes access to a Store. Its backups and restores are not tracked
// as cluster tasks. They serve clients of earlier releases, and clusters in which some node does
// not support backup tasks yet.
type Service struct {
	peerv1.UnimplementedBackupServiceServer
	Self         cairn.NodeID
	Cluster      Cluster
	Store        *Store
	Workers      *saver.Workers
	TimeoutScale int // multiplier for timeouts; 0 means 1
}

// newBackupOrRestoreJob returns the job for a backup or restore. It checks the repository name
// before the share, and CheckRepository depends on that order.
func (s *Service) newBackupOrRestoreJob(ctx context.Context, id cairn.ShareID, repository, backup string) (saver.Job, error) {
	if _, err := s.Store.openRepository(repository, nil); err != nil {
		return saver.Job{}, err
	}
	view, err := s.Cluster.ReadView(ctx) // Read linearizably: the share may have just been created.
	if err != nil {
		return saver.Job{}, fmt.Errorf("share or volume %s: %w", id, err)
	}
	share := view.Share(id)
	if share == nil {
		return saver.Job{}, fmt.Errorf("share or volume %s: %w", id, cairn.ErrNotFound)
	}
	return saver.Job{Share: share, Repository: repository, Backup: backup}, nil
}

// SaveShare implements peerv1.BackupServiceServer.
func (s *Service) SaveShare(ctx context.Context, request *peerv1.SaveShareRequest) (*peerv1.SaveShareResponse, error) {
	b, err := s.Save(ctx, s.Self, cairn.ShareID(request.GetShare()), request.GetRepository())
	return &peerv1.SaveShareResponse{Backup: b}, errs.ToStatus(err)
}

// LoadShare implements peerv1.BackupServiceServer.
func (s *Service) LoadShare(ctx context.Context, request *peerv1.LoadShareRequest) (*peerv1.LoadShareResponse, error) {
	warnings, err := s.LoadChecked(ctx, s.Self, cairn.ShareID(request.GetShare()), request.GetRepository(), request.GetBackup())
	return &peerv1.LoadShareResponse{Warnings: warnings}, errs.ToStatus(err)
}

// Save backs up a share on the given node. It implements server.Backups.
func (s *Service) Save(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository string) (*pb.Backup, error) {
	if node != s.Self {
		conn, err := s.Cluster.Conn(ctx, node)
		if err != nil {
			return nil, err
		}
		response, err := peerv1.NewBackupServiceClient(conn).SaveShare(ctx, &peerv1.SaveShareRequest{Share: string(share), Repository: repository})
		return response.GetBackup(), errs.FromCall(err, true, false)
	}
	job, err := s.newBackupOrRestoreJob(ctx, share, repository, "")
	if err != nil {
		return nil, err
	}
	b, err := s.Store.backUpShare(ctx, job)
	if err != nil {
		return nil, err
	}
	return backupToPB(repository, b), nil
}

// Load restores a backup into a share on the given node. It implements server.Backups.
func (s *Service) Load(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, backup string) error {
	_, err := s.LoadChecked(ctx, node, share, repository, backup)
	return err
}

// LoadChecked restores a backup like Load, and also returns warnings. It implements
// server.BackupChecker.
func (s *Service) LoadChecked(ctx context.Context, node cairn.NodeID, share cairn.ShareID, repository, backup string) ([]string, error) {
	if node != s.Self {
		conn, err := s.Cluster.Conn(ctx, node)
		if err != nil {
			return nil, err
		}
		response, err := peerv1.NewBackupServiceClient(conn).LoadShare(ctx, &peerv1.LoadShareRequest{Share: string(share), Repository: repository, Backup: backup})
		return response.GetWarnings(), errs.FromCall(err, true, false)
	}
	job, err := s.newBackupOrRestoreJob(ctx, share, repository, backup)
	if err != nil {
		return nil, err
	}
	return s.Store.Restore(ctx, job)
}

// ReadCopyProgress implements peerv1.BackupServiceServer.
func (s *Service) ReadCopyProgress(context.Context, *peerv1.ReadCopyProgressRequest) (*peerv1.ReadCopyProgressResponse, error) {
	response := &peerv1.ReadCopyProgressResponse{}
	s.Workers.Progress(func(task cairn.TaskID, done, total int64) {
		response.Tasks = append(response.Tasks, &pb.Task{Id: string(task), Received: done, Total: total, WaitsFor: s.Workers.WaitsFor(task)})
	})
	return response, nil
}

// CopyProgress implements server.BackupProgress.
func (s *Service) CopyProgress(ctx context.Context, node cairn.NodeID) ([]*pb.Task, error) {
	if node == s.Self {
		response, err := s.ReadCopyProgress(ctx, nil)
		return response.GetTasks(), err
	}
	conn, err := s.Cluster.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	response, err := peerv1.NewBackupServiceClient(conn).ReadCopyProgress(ctx, &peerv1.ReadCopyProgressRequest{})
	return response.GetTasks(), errs.FromCall(err, true, false)
}

// checkRepositoryTimeout bounds the query for another node's repositories.
const checkRepositoryTimeout = 5 * time.Second

// CheckRepository implements server.BackupChecker. It probes the node by requesting a restore with
// an empty share ID. Nodes of every version check the repository first, and then report the share
// as not found.
func (s *Service) CheckRepository(ctx context.Context, node cairn.NodeID, name string) error {
	_, local := s.Store.openRepository(name, nil)
	if node == s.Self {
		return local
	}
	ctx, cancel := context.WithTimeout(ctx, checkRepositoryTimeout*time.Duration(max(1, s.TimeoutScale)))
	defer cancel()
	switch err := s.Load(ctx, node, "", name, ""); {
	case errors.Is(err, cairn.ErrPrecondition):
		return err
	case errors.Is(err, cairn.ErrNotFound), local == nil:
		// Accept the repository in two cases: the remote node has it, or the remote node did not
		// respond and the local node has one of that name, which shows that the name is not a typo.
		return nil
	default:
		return fmt.Errorf("repository %s: node %s does not have it, and the node of the share or volume does not respond (%s); check the name, or try again later: %w",
			name, s.Store.Node, err.Error(), cairn.ErrUnavailable)
	}
}

// List implements server.Backups.
func (s *Service) List(ctx context.Context, name string) ([]*pb.Backup, error) {
	list, _, err := s.ListChecked(ctx, name)
	return list, err
}

// ListChecked returns a repository's backups, and warnings about unreadable ones. It implements
// server.BackupChecker.
func (s *Service) ListChecked(ctx context.Context, name string) ([]*pb.Backup, []string, error) {
	r, err := s.Store.openShared(ctx, name, nil)
	if err != nil {
		return nil, nil, err
	}
	all, warnings, err := r.ListWithWarnings(ctx)
	if err != nil {
		return nil, nil, err
	}
	list, row := make([]*pb.Backup, len(all)), r.shared.row()
	for i, b := range all {
		list[i] = backupToPB(name, b)
		list[i].VerifiedAt, list[i].ReadAt = verifiedAt(row, row.CheckedAt, b), verifiedAt(row, row.ReadAt, b)
		list[i].Damaged = slices.Contains(row.Damaged, b.ID)
	}
	return list, warnings, nil
}

// RepositoryNames implements server.RepositoryLister.
func (s *Service) RepositoryNames() []string { return slices.Sorted(maps.Keys(s.Store.repositories())) }

// Delete implements server.Backups.
func (s *Service) Delete(ctx context.Context, name, backup string) error {
	return s.Store.Remove(ctx, name, []saver.Backup{{ID: backup}})
}

func backupToPB(repository string, b Backup) *pb.Backup {
	return &pb.Backup{
		Id: b.ID, Repository: repository, Share: b.ShareName(), Project: string(b.Of.Project), ShareId: string(b.Of.ID), Protocol: string(b.Of.Protocol), Type: b.Of.Type,
		Size: b.Of.Size, SectorSize: b.Of.SectorSize, CreatedAt: b.At.UTC().Format(time.RFC3339), Host: b.Host, Bytes: cmp.Or(b.Bytes, b.Space), Stored: b.Stored, Task: string(b.Task),
		Scheduled: b.Planned, Omitted: b.Omitted, Empty: b.IsEmpty, Encrypted: b.Of.IsEncrypted(), SmbOptions: cairn.WithSMBOptions(nil, b.Of.Metadata),
	}
}
