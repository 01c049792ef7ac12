package dir

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Delete removes a replica that has no snapshots.
func (p *Pool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete", func(o *op) error {
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		// A damaged replica is deleted with its snapshots. Stat cannot list them, so the caller
		// cannot delete them first.
		if err := o.checkNoSnapshots(); err != nil && !f.isDamaged() {
			return err
		}
		return o.removeReplica(f)
	})
}

// removeReplica removes a replica in any state. It first moves the replica out of the pool
// directory atomically, and then deletes its files.
func (o *op) removeReplica(f replicaState) error {
	if err := o.moveToWorkDir(f); err != nil {
		return err
	}
	return o.removeWorkDir()
}

// moveToWorkDir moves a committed replica to the work directory, where it is no longer served,
// cloned or counted.
func (o *op) moveToWorkDir(f replicaState) error {
	if !f.isCommitted {
		return nil
	}
	if err := o.removeWorkDir(); err != nil {
		return err
	}
	o.cleanups.stop(o.id)
	o.journals.remove(o.id)
	o.warnings.update(f.marker, nil)
	defer o.volumes.close(o.id)
	return o.renameForRemoval("COMMIT take replica away", o.replicaDir(o.id), o.workDir(o.id))
}

// removeWorkDir removes the replica's work directory, deleting the marker file last.
func (o *op) removeWorkDir() error {
	work := o.workDir(o.id)
	if _, err := os.Lstat(work); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	m, err := pooldir.ReadMark[marker](work)
	if err != nil && !errors.Is(err, pooldir.ErrNoMark) {
		return err
	}
	if err := o.clearQuotaProjectOfUserData(m); err != nil {
		return err
	}
	if err := o.removeAllButMarker(work); err != nil {
		return err
	}
	if err := o.setQuotaLimit(m.Project, unlimited); err != nil {
		return err
	}
	if err := o.removeTree(work); err != nil {
		return err
	}
	if err := o.runModifyingStep("sync removal", func() error { return pooldir.Sync(o.workRoot()) }); err != nil {
		return err
	}
	o.quota.releaseQuotaProject(m.Project)
	return nil
}

// removeAllButMarker removes everything in an incomplete replica except its marker file.
func (o *op) removeAllButMarker(work string) error {
	entries, err := os.ReadDir(work)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if entry.Name() == pooldir.ReplicaFile {
			continue
		}
		if err := o.removeTree(filepath.Join(work, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}
