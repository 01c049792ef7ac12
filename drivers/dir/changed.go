package dir

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Changed returns the number of bytes changed since a snapshot.
func (p *Pool) Changed(ctx context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "changes since "+string(since), func(o *op) (int64, error) {
		f, release, err := o.pinSendSnapshots(drivers.SendSpec{Snapshot: since})
		if err != nil {
			return 0, err
		}
		defer release()
		// Report a change if a revert was interrupted, so that the caller repeats the revert, which
		// removes its directory.
		if _, err := os.Lstat(o.revertDir()); !errors.Is(err, fs.ErrNotExist) {
			return 1, err
		}
		if _, isPending, err := o.readIntent(f.marker); err != nil || isPending {
			return 1, err
		}
		hasLayers, err := o.hasLayers(f.marker)
		var n int64
		switch {
		case err != nil:
			return 0, err
		case o.isReflinked(f.marker):
			return o.reflinkedVolumeChanged(since)
		case hasLayers:
			return o.volumeChanged(since)
		case f.distrusts(since), f.Linked && !o.mayLink(f.marker):
			return 1, nil // A change of the live data may have changed the snapshot too.
		case f.Linked || o.journals.of(id).isWatching():
			n, err = o.changedByJournal(f.marker, since)
		default:
			n, err = o.changedByIndex(since)
		}
		if isConcurrentChange(err) {
			return max(n, 1), nil
		}
		return n, err
	})
}

func (j *journal) isWatching() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.liveBase != "" && j.live.Err() == nil
}

// changedByJournal compares the part of a share that the journal names. If the journal knows
// nothing, as after a restart, and the whole tree turns out to be unchanged, it continues from
// there.
func (o *op) changedByJournal(m marker, since cairn.SnapshotID) (int64, error) {
	j := o.journals.of(o.id)
	j.mu.Lock()
	err := o.pollLocked(j, m)
	scope, isOverwritten, isLost := j.sinceLocked(since), m.Linked && j.overwritten != "", j.liveBase == "" || j.sinceBase == nil
	if isLost {
		j.resetLocked("", &tree.Scope{})
	}
	resets := j.resets
	j.mu.Unlock()
	if err != nil || isOverwritten {
		return 1, err
	}
	n, err := o.diffSize(o.dataDir(), o.snapshotDir(o.id, since), archive.Diff{Scope: scope})
	j.mu.Lock()
	defer j.mu.Unlock()
	if isLost && n == 0 && err == nil && j.resets == resets {
		j.liveBase = since
	}
	return n, err
}

// changedByIndex walks the data and the snapshot. After a restart it reads the files of an
// unchanged replica once.
func (o *op) changedByIndex(since cairn.SnapshotID) (int64, error) {
	oldIndex := o.indexes.getIndex(o.id, since)
	compare := func() (int64, error) {
		versions := versionLookups{newStableFileVersionFunc(time.Now()), oldIndex.lookUpFileVersion}
		return o.diffSize(o.dataDir(), o.snapshotDir(o.id, since), archive.Diff{Unchanged: versions.isUnchanged})
	}
	n, err := compare()
	if err != nil || n > 0 || oldIndex.isComplete {
		return n, err
	}
	// The comparison had to read the files, and found them unchanged. Record their versions in a
	// new index, then compare again. If there is still no change, the index is valid for the
	// snapshot, and the next call need not read the files.
	newIndex, err := o.buildFileVersionIndex(since, o.dataDir())
	if err == nil {
		n, err = compare()
	}
	if err == nil && n == 0 {
		o.indexes.putIndex(o.id, newIndex)
	}
	return n, err
}
