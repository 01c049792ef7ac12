package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// unmountTimeout limits the cleanup after a read, which also runs if the call was cancelled.
const unmountTimeout = time.Minute

// maxVolumeMounts limits the concurrent reads of shares on volumes, because each mounts its snapshot.
const maxVolumeMounts = 64

// openSnapshot is a local snapshot whose files are being read. It pins nothing: a deletion, revert
// or promotion takes precedence, and the read fails.
type openSnapshot struct {
	viewer  replica.Viewer
	pool    drivers.Pool
	replica *cairn.Replica // as it was when the snapshot was opened
	id      cairn.SnapshotID
	root    *tree.Dir
}

// withSnapshot calls read while the snapshot is open.
func (f *Files) withSnapshot(ctx context.Context, at *peerv1.FileLocation, read func(*openSnapshot) error) (err error) {
	view, err := f.viewer.ReadView(ctx)
	if err != nil {
		return err
	}
	s := &openSnapshot{viewer: f.viewer, replica: view.Replica(cairn.ReplicaID(at.GetReplica())), id: cairn.SnapshotID(at.GetSnapshot())}
	if s.replica == nil || s.replica.Node != f.self {
		return fmt.Errorf("its replica was removed; try again: %w", cairn.ErrUnavailable)
	}
	if err := s.checkState(view); err != nil {
		return err
	}
	local := f.FindPool(s.replica.Pool)
	if local == nil {
		return fmt.Errorf("its pool is not in the configuration of its node: %w", cairn.ErrPrecondition)
	}
	if err := local.MissingDiskError(); err != nil {
		return err
	}
	s.pool = local.Driver()
	path, err := s.findRoot(ctx)
	if err != nil {
		return err
	}
	if view.Share(s.replica.Share).IsOnVolume {
		select {
		case f.volumeMounts <- struct{}{}:
			defer func() { <-f.volumeMounts }()
		default:
			return fmt.Errorf("its node is reading %d snapshots of synchronous shares; try again later: %w", maxVolumeMounts, cairn.ErrBusy)
		}
		return f.UseFiles(ctx, drivers.ExportID{Replica: s.replica.ID, Snapshot: s.id}, func(root string) error {
			if err := s.openRoot(root); err != nil {
				return err
			}
			defer s.root.Release()
			return read(s)
		})
	}
	if opener, ok := s.pool.(drivers.SnapshotOpener); ok {
		defer func() { err = errors.Join(err, f.unmount(ctx, opener, s)) }()
		err = f.whileMounting(ctx, func() error {
			if err := opener.OpenSnapshot(ctx, s.replica.ID, s.id); err != nil {
				return err
			}
			return s.openRoot(path)
		})
	} else {
		err = s.openRoot(path)
	}
	if err != nil {
		return s.explain(ctx, err)
	}
	defer s.root.Release()
	return read(s)
}

func (f *Files) whileMounting(ctx context.Context, do func() error) error {
	select {
	case f.mounting <- struct{}{}:
		defer func() { <-f.mounting }()
		return do()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// unmount closes a snapshot unless an exporter may serve it, in which case the replica's actor
// closes it later. The pool leaves it open while other readers remain.
func (f *Files) unmount(ctx context.Context, opener drivers.SnapshotOpener, s *openSnapshot) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unmountTimeout)
	defer cancel()
	return f.whileMounting(ctx, func() error {
		if s.isExported(f.viewer.View()) {
			return nil
		}
		return opener.CloseSnapshot(ctx, s.replica.ID, s.id)
	})
}

// isExported reports whether the snapshot has access rules or is offered as a previous version,
// which only the active replica does.
func (s *openSnapshot) isExported(v *fsm.View) bool {
	share, snap := v.Share(s.replica.Share), v.Snapshot(s.id)
	if share == nil || snap == nil {
		return false
	}
	for range v.RulesOf(share.ID, s.id) {
		return true
	}
	t := v.TypeOf(share, s.replica)
	hasVersions := t != nil && t.MountSnapshots && share.Protocol.Traits().Versions
	return hasVersions && share.Active == s.replica.ID && !snap.Diverged
}

func (s *openSnapshot) openRoot(path string) (err error) {
	if s.root, err = tree.Open(unix.AT_FDCWD, path); err != nil {
		return fmt.Errorf("%v: %w", err, cairn.ErrUnavailable)
	}
	return nil
}

// findRoot returns the directory of the snapshot on its pool.
func (s *openSnapshot) findRoot(ctx context.Context) (string, error) {
	object, err := s.pool.Stat(ctx, s.replica.ID)
	if err != nil {
		return "", fmt.Errorf("inspect its replica: %w", err)
	}
	i := slices.IndexFunc(object.Snapshots, func(o drivers.SnapshotObject) bool { return o.ID == s.id && o.Ready })
	if i < 0 {
		return "", fmt.Errorf("is missing from its pool: %w", cairn.ErrPrecondition)
	}
	return object.Snapshots[i].Root, nil
}

// checkState returns an error if the replica's actor has work that an open snapshot could block.
func (s *openSnapshot) checkState(v *fsm.View) error {
	now, instance := v.Replica(s.replica.ID), v.Instance(s.id, s.replica.ID)
	switch {
	case now == nil || now.Want.Presence != cairn.Present || instance == nil || instance.Want != cairn.Present:
		return fmt.Errorf("is being deleted, or its replica is: %w", cairn.ErrPrecondition)
	case now.Want.Revert != "":
		return fmt.Errorf("its share is being reverted; try again afterwards: %w", cairn.ErrBusy)
	case now.Epoch != s.replica.Epoch:
		return fmt.Errorf("its share has changed its active replica; try again: %w", cairn.ErrUnavailable)
	}
	return nil
}

// checkIntact returns nil if all that was read so far came from the complete snapshot.
func (s *openSnapshot) checkIntact(ctx context.Context) error {
	if err := s.checkState(s.viewer.View()); err != nil {
		return err
	}
	_, err := s.findRoot(ctx)
	return err
}

// explain replaces an error with its cause if the snapshot has disappeared meanwhile.
func (s *openSnapshot) explain(ctx context.Context, err error) error {
	if cause := s.checkIntact(ctx); cause != nil && ctx.Err() == nil {
		return cause
	}
	return err
}
