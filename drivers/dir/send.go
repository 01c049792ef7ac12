package dir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// pinSendSnapshots returns the paths of a stream's snapshot and base, and prevents their deletion
// until release is called. It does not lock the replica, because sending a large tree must not
// block other calls.
func (o *op) pinSendSnapshots(spec drivers.SendSpec) (path, base string, release func(), err error) {
	if spec.Resume != "" {
		return "", "", nil, fmt.Errorf("resume token: this driver cannot resume streams: %w", cairn.ErrInvalid)
	}
	if _, err := o.findReplica(); err != nil {
		return "", "", nil, err
	}
	path = o.snapshotDir(o.id, spec.Snapshot)
	snaps, paths := []cairn.SnapshotID{spec.Snapshot}, []string{path}
	if spec.Base != "" {
		base = o.snapshotDir(o.id, spec.Base)
		snaps, paths = append(snaps, spec.Base), append(paths, base)
	}
	if release, err = o.claims.Read(paths...); err != nil {
		return "", "", nil, err
	}
	for _, snap := range snaps {
		if err := o.checkSnapshotExists(o.id, snap); err != nil {
			release()
			return "", "", nil, err
		}
	}
	return path, base, release, nil
}

// Send writes the differences between two snapshots to w.
func (p *Pool) Send(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	return calls.Send(ctx, &p.calls, id, "send snapshot "+string(spec.Snapshot), w, func(w io.Writer) error {
		o := &op{Pool: p, ctx: ctx, id: id}
		path, base, release, err := o.pinSendSnapshots(spec)
		if err != nil {
			return err
		}
		defer release()
		label := archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)}
		return o.withTreeDiff(path, base, o.fileVersionLookups(spec), func(d archive.Diff) error {
			return d.Write(ctx, w, label, min(max(spec.Version, 1), archive.Version))
		})
	})
}

// SendSize estimates the size of a stream by walking both trees.
func (p *Pool) SendSize(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "size of snapshot "+string(spec.Snapshot), func(o *op) (int64, error) {
		path, base, release, err := o.pinSendSnapshots(spec)
		if err != nil {
			return 0, err
		}
		defer release()
		return o.diffSize(path, base, o.fileVersionLookups(spec))
	})
}

// Changed returns the number of bytes changed since a snapshot, by walking the data and the
// snapshot. After a restart it reads the files of an unchanged replica once.
func (p *Pool) Changed(ctx context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "changes since "+string(since), func(o *op) (int64, error) {
		base, _, release, err := o.pinSendSnapshots(drivers.SendSpec{Snapshot: since})
		if err != nil {
			return 0, err
		}
		defer release()
		// Report a change if a revert was interrupted, so that the caller repeats the revert, which
		// removes its directory.
		if _, err := os.Lstat(filepath.Join(p.replicaDir(id), "revert")); !errors.Is(err, fs.ErrNotExist) {
			return 1, err
		}
		data, oldIndex := filepath.Join(p.replicaDir(id), "data"), p.indexes.getIndex(id, since)
		n, err := o.diffSize(data, base, versionLookups{newStableFileVersionFunc(time.Now()), oldIndex.lookUpFileVersion})
		if err != nil || n > 0 || oldIndex.isComplete {
			return treatNotExistAsChange(n, err)
		}
		// The comparison had to read the files, and found them unchanged. Record their versions in
		// a new index, then compare again. If there is still no change, the index is valid for the
		// snapshot, and the next call need not read the files.
		newIndex, err := o.buildFileVersionIndex(since, data)
		if err == nil {
			n, err = o.diffSize(data, base, versionLookups{newStableFileVersionFunc(time.Now()), oldIndex.lookUpFileVersion})
		}
		if err == nil && n == 0 {
			p.indexes.putIndex(id, newIndex)
		}
		return treatNotExistAsChange(n, err)
	})
}

// treatNotExistAsChange treats fs.ErrNotExist as a change instead of an error, because clients may
// delete files during the walk.
func treatNotExistAsChange(n int64, err error) (int64, error) {
	if errors.Is(err, fs.ErrNotExist) {
		return max(n, 1), nil
	}
	return n, err
}
