package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/saver"
	"github.com/cairn-storage/cairn/drivers"
)

// Replicas gives access to the active replicas of this node.
type Replicas interface {
	// ReadSnapshot takes a temporary snapshot of the replica and passes it to the read callback.
	ReadSnapshot(ctx context.Context, id cairn.ReplicaID, read func(at time.Time, root string, size int64) error) error
	// RestoreInto calls the write callback with the replica's storage object. It cancels the
	// callback's context before that object is deleted.
	RestoreInto(ctx context.Context, id cairn.ReplicaID, write func(context.Context, drivers.Object) error) error
}

// volumeReplicas is implemented by Replicas whose volume snapshots may have no path.
type volumeReplicas interface {
	ReadVolumeSnapshot(ctx context.Context, id cairn.ReplicaID, read func(at time.Time, disk io.ReaderAt, size int64) error) error
}

// snapshotReplicas is implemented by Replicas that can read the existing snapshots of volumes.
type snapshotReplicas interface {
	ReadExistingSnapshot(ctx context.Context, id cairn.ReplicaID, snapshot cairn.SnapshotID, read func(at time.Time, disk io.ReaderAt, size int64) error) error
}

// mirroredReplicas is implemented by Replicas whose volumes may be synchronous.
type mirroredReplicas interface {
	// WriteMirrored calls write with a writer to all replicas, and then flushes them. It returns
	// false if the volume is not synchronous.
	WriteMirrored(ctx context.Context, id cairn.ReplicaID, write func(io.WriterAt) error) (isMirrored bool, err error)
}

// Store copies data between the replicas and the repositories of one node. It implements
// saver.Copier.
type Store struct {
	Node         string                // the node's name, for messages
	Repositories map[string]Repository // keyed by repository name
	// Shared returns further repositories, which can change at any time. It may be nil.
	Shared func() map[string]Repository
	// Maintenance may be nil. Each share then expires its backups, and nothing verifies them.
	Maintenance *Maintenance
	Replicas    Replicas
	MapACL      ACLMapper // optional; rewrites Windows access lists on restore
	// CanSavePieces reports whether all nodes can restore a volume that is saved in pieces. It may be
	// nil. Otherwise Logger must be set.
	CanSavePieces func() bool
	Logger        *slog.Logger
	// IsUnconfirmed reports whether the cluster was restored, and may only read. It may be nil.
	IsUnconfirmed func() bool
}

// repositories returns all repositories by name.
func (s *Store) repositories() map[string]Repository {
	all := make(map[string]Repository)
	if s.Shared != nil {
		maps.Copy(all, s.Shared())
	}
	maps.Copy(all, s.Repositories)
	return all
}

// openRepository returns the named repository, which sends its progress to report. report may be
// nil.
func (s *Store) openRepository(name string, report func(done, total int64)) (*Repository, error) {
	all := s.repositories()
	r, ok := all[name]
	if !ok {
		known := cmp.Or(strings.Join(slices.Sorted(maps.Keys(all)), ", "), "none")
		return nil, fmt.Errorf("repository %s: is not in the configuration of node %s; it has %s; an administrator can add the repository: %w",
			name, s.Node, known, cairn.ErrPrecondition)
	}
	if report != nil {
		r.progress = &progress{report: report}
	}
	r.currentPassword = new(func() string {
		if now := s.repositories()[name]; now.key() == r.key() {
			return now.Secrets.Password
		}
		return ""
	})
	return &r, nil
}

// Save implements saver.Copier.
func (s *Store) Save(ctx context.Context, job saver.Job) (cairn.BackupResult, error) {
	b, err := s.backUpShare(ctx, job)
	return b.toBackupResult(), err
}

func (s *Store) backUpShare(ctx context.Context, job saver.Job) (b Backup, err error) {
	if err := s.checkOwned(job.Repository); err != nil {
		return b, err
	}
	r, err := s.openShared(ctx, job.Repository, job.Progress)
	if err == nil && r.Secrets.ID != "" {
		_, err = r.Check(ctx) // A backup below a mount point would vanish with the next mount.
	}
	if err != nil {
		return b, err
	}
	r.reportWait = new(job.ReportWait)
	if err := r.awaitRepair(ctx); err != nil {
		return b, err
	}
	if err := cmp.Or(r.checkNotOutdated(ctx), r.checkNoCorruptPacks()); err != nil {
		return b, err
	}
	defer func() { s.reportBackup(ctx, r, b, err) }()
	backUp := func(at time.Time, size int64, save func(Backup) (Backup, error)) (err error) {
		b = Backup{At: at, Of: *job.Share, Planned: job.Planned, Task: job.Task}
		b.Of.Size = size
		// failpoint: backing-up
		b, err = save(b)
		// failpoint: backed-up
		return err
	}
	backUpDisk := func(at time.Time, disk io.ReaderAt, size int64) error {
		return backUp(at, size, func(b Backup) (Backup, error) { return s.saveVolume(ctx, r, b, disk) })
	}
	if job.Snapshot != "" {
		snapshots, ok := s.Replicas.(snapshotReplicas)
		if !ok {
			return b, fmt.Errorf("snapshot %s: cannot be backed up: %w", job.Snapshot, cairn.ErrNotSupported)
		}
		err = snapshots.ReadExistingSnapshot(ctx, job.Share.Active, job.Snapshot, backUpDisk)
		return b, err
	}
	if volumes, ok := s.Replicas.(volumeReplicas); ok && job.Share.IsVolume() {
		err = volumes.ReadVolumeSnapshot(ctx, job.Share.Active, backUpDisk)
		return b, err
	}
	save := func(ctx context.Context, b Backup, dir string) (Backup, error) { return s.saveFiles(ctx, r, b, dir) }
	if job.Share.IsVolume() {
		save = r.SaveVolume
	}
	err = s.Replicas.ReadSnapshot(ctx, job.Share.Active, func(at time.Time, root string, size int64) error {
		return backUp(at, size, func(b Backup) (Backup, error) { return save(ctx, b, root) })
	})
	return b, err
}

func (s *Store) saveVolume(ctx context.Context, r *Repository, b Backup, disk io.ReaderAt) (Backup, error) {
	if volume, ok := disk.(drivers.VolumeReader); ok && s.CanSavePieces != nil && s.CanSavePieces() {
		saved, err := r.savePieces(ctx, b, volume)
		if !errors.Is(err, errNoMount) {
			return saved, err
		}
		s.Logger.Warn("backup: reading the whole volume; to skip holes and unchanged data, run as root with /dev/fuse", "volume", b.Of.Name, "error", err)
	}
	return r.saveDisk(ctx, b, disk)
}

// Recover implements saver.Copier.
func (s *Store) Recover(ctx context.Context, job saver.Job) (cairn.BackupResult, error) {
	r, err := s.OpenOwned(ctx, job.Repository)
	if err != nil {
		return cairn.BackupResult{}, err
	}
	if _, err := r.removeDeadLocks(ctx); err != nil {
		return cairn.BackupResult{}, err
	}
	found, _, err := r.listByTag(ctx, taskTag(job.Task))
	if err != nil || len(found) == 0 {
		return cairn.BackupResult{}, err
	}
	s.reportBackup(ctx, r, found[0], nil)
	return found[0].toBackupResult(), nil
}

// CheckReadable returns an error if this node cannot open the repository now.
func (s *Store) CheckReadable(ctx context.Context, name string) error {
	r, err := s.openRepository(name, nil)
	if err == nil {
		_, err = r.Check(ctx)
	}
	return err
}

// Restore implements saver.Copier.
func (s *Store) Restore(ctx context.Context, job saver.Job) (warnings []string, err error) {
	r, err := s.openShared(ctx, job.Repository, job.Progress)
	if err != nil {
		return nil, err
	}
	r.reportWait = new(job.ReportWait)
	if err := r.awaitNoRewriter(ctx); err != nil {
		return nil, err
	}
	blamePrune, err := r.watchForeignPrune(ctx)
	if err != nil {
		return nil, err
	}
	defer func() {
		if suggestsDamage(err) {
			err = cmp.Or(blamePrune(), err)
		}
		s.reportRestore(ctx, r, job.Backup, err)
	}()
	err = s.Replicas.RestoreInto(ctx, job.Share.Active, func(ctx context.Context, object drivers.Object) (err error) {
		// failpoint: restoring
		if job.Share.IsVolume() {
			return s.restoreVolume(ctx, r, job, object)
		}
		warnings, err = r.RestoreTree(ctx, job.Backup, object.Root, s.MapACL)
		return err
	})
	// failpoint: restored
	return warnings, err
}

func (s *Store) restoreVolume(ctx context.Context, r *Repository, job saver.Job, object drivers.Object) error {
	disk := &sparseWriter{overwrite: job.Overwrite || job.Checkpoint != "", zeroesRest: job.IsInPlace, checkpoint: job.Checkpoint, saveCheckpoint: job.SaveCheckpoint}
	if mirrors, ok := s.Replicas.(mirroredReplicas); ok {
		isMirrored, err := mirrors.WriteMirrored(ctx, job.Share.Active, func(to io.WriterAt) error {
			disk.to, disk.overwrite = to, true // An earlier attempt may have left data.
			return r.copyToDisk(ctx, job.Backup, object.Root, object.Size, disk)
		})
		if isMirrored {
			return err
		}
	}
	return r.copyToDisk(ctx, job.Backup, object.Root, object.Size, disk)
}

// Made lists the share's scheduled backups that are not damaged. It implements saver.Copier.
func (s *Store) Made(ctx context.Context, name string, share cairn.ShareID) (made []saver.Backup, err error) {
	r, err := s.openShared(ctx, name, nil)
	if err != nil {
		return nil, err
	}
	all, err := r.listRecent(ctx, share)
	for _, b := range all {
		if b.Planned {
			made = append(made, b.toScheduled())
		}
	}
	return made, err
}

// Remove implements saver.Copier.
func (s *Store) Remove(ctx context.Context, name string, made []saver.Backup) error {
	r, err := s.OpenOwned(ctx, name)
	if err != nil {
		return err
	}
	ids := make([]string, len(made))
	for i, b := range made {
		ids[i] = b.ID
	}
	return r.Delete(ctx, ids...)
}

func (b Backup) toScheduled() saver.Backup {
	return saver.Backup{ID: b.ID, At: b.At.UnixNano(), Project: b.Of.Project, IsEmpty: b.IsEmpty, Omitted: b.Omitted}
}

func (b Backup) toBackupResult() cairn.BackupResult {
	return cairn.BackupResult{ID: b.ID, At: b.At.UnixNano(), Host: b.Host, Size: b.Of.Size, Bytes: cmp.Or(b.Bytes, b.Space), Stored: b.Stored, Omitted: b.Omitted}
}
