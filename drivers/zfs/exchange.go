package zfs

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Pools with different drivers exchange a snapshot as an archive of its files. The receiver unpacks
// the archive into the replica's dataset and then takes a snapshot.

// ExchangeVersion implements drivers.Exchanger.
func (p *Pool) ExchangeVersion() int { return archive.Version }

var _ drivers.Exchanger = (*Pool)(nil)

// archiveSource describes a snapshot that is sent as an archive, and its optional base.
type archiveSource struct {
	snapshotDir, baseDir string // directories of the snapshot and the base; baseDir is "" for a full stream
	base                 row    // base snapshot; nil for a full stream
	baseCreated          time.Time
}

// findArchiveSource locates the directories of a snapshot and its base. The base must still exist
// as a snapshot; a bookmark is not enough.
func (o *op) findArchiveSource(f observation, spec drivers.SendSpec) (*archiveSource, error) {
	if err := o.mountReplica(f); err != nil {
		return nil, err
	}
	r := f.findSnapshot(spec.Snapshot)
	trees := &archiveSource{snapshotDir: snapshotDir(f.datasetOf(r), r)}
	if spec.Base == "" {
		return trees, nil
	}
	if err := f.checkManagedSnapshotExists(spec.Base); err != nil {
		return nil, fmt.Errorf("base: %w", err)
	}
	trees.base = f.findSnapshot(spec.Base)
	trees.baseDir = snapshotDir(f.datasetOf(trees.base), trees.base)
	out, err := o.runTool("zfs", "get", "-Hp", "-o", "value", "creation", trees.base["name"])
	if err != nil {
		return nil, err
	}
	seconds, err := strconv.ParseInt(strings.TrimSpace(out), 10, 64)
	trees.baseCreated = time.Unix(seconds, 0)
	return trees, err
}

func (t *archiveSource) writeArchive(ctx context.Context, spec drivers.SendSpec, w io.Writer) error {
	top, err := tree.Open(unix.AT_FDCWD, t.snapshotDir)
	if err != nil {
		return err
	}
	defer top.Release()
	d := archive.Diff{Tree: top}
	if t.baseDir != "" {
		if d.Base, err = tree.Open(unix.AT_FDCWD, t.baseDir); err != nil {
			return err
		}
		defer d.Base.Release()
		d.Unchanged = archive.UnchangedSince(t.baseCreated)
	}
	return d.Write(ctx, w, archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)}, min(max(spec.Version, 1), archive.Version))
}

// receiveArchive receives a stream from another driver. A new replica stays in stateReceiving until
// the stream is complete. An existing replica is a standby whose live data has no readers, so it is
// first rolled back to the base to discard the remains of earlier attempts.
func (o *op) receiveArchive(f observation, spec drivers.ReceiveSpec, w createOptions, r io.Reader) (observation, error) {
	stream, err := archive.Open(r, archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)})
	if err != nil {
		return observation{}, err
	}
	target := o.replicaDataset(spec.ID)
	if f.name == "" {
		args := slices.Concat([]string{"create"}, w.limits, w.tuningOptions(), w.createOnly, replicaTagOptions(spec.CreateSpec, stateReceiving))
		err = o.createDataset(w, append(args, "-o", "cairn:receiving="+string(spec.Snapshot)), target)
	} else {
		err = o.rollBackAndMakeWritable(f, f.findSnapshot(spec.Base))
	}
	if err != nil {
		return observation{}, err
	}
	if f, err = o.observeDataset(target); err != nil {
		return observation{}, err
	}
	if err := o.mountReplica(f); err != nil {
		return observation{}, err
	}
	if err := o.unpackArchive(f.row["mountpoint"], stream); err != nil {
		return observation{}, err
	}
	if err := o.runZFS("set", readonly, target); err != nil {
		return observation{}, err
	}
	if err := o.runZFS("snapshot", "-o", snapshotTag, target+"@"+string(spec.Snapshot)); err != nil {
		return observation{}, err
	}
	return o.observeDataset(target)
}

// rollBackAndMakeWritable prepares a standby for an incremental archive that starts from base.
func (o *op) rollBackAndMakeWritable(f observation, base row) error {
	if f.datasetOf(base)["name"] != f.name || len(f.snapshotsNewerThan(base)) > 0 {
		return fmt.Errorf("base %s: is not the newest snapshot: %w", base.snapshotName(), cairn.ErrPrecondition)
	}
	if err := o.rollBackToNewestSnapshot(f, base); err != nil {
		return err
	}
	return o.runZFS("set", "readonly=off", f.name)
}

func (o *op) unpackArchive(dir string, stream *archive.Reader) error {
	top, err := tree.Open(unix.AT_FDCWD, dir)
	if err != nil {
		return err
	}
	defer top.Release()
	missing, err := stream.Apply(o.ctx, top, tree.DoUntilCancelled(o.ctx))
	if err == nil && missing != (archive.Missing{}) {
		o.log.Warn("some data from another driver's pool was not received", "replica", o.id, "missing", missing)
	}
	return err
}
