package dir

import (
	"context"
	"fmt"
	"io"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// pinSendSnapshots prevents the deletion of a stream's snapshot and base until release is called,
// and returns the replica's state. It does not lock the replica, because sending a large tree must
// not block other calls.
func (o *op) pinSendSnapshots(spec drivers.SendSpec) (f replicaState, release func(), err error) {
	if spec.Resume != "" {
		return f, nil, fmt.Errorf("resume token: this driver cannot resume streams: %w", cairn.ErrInvalid)
	}
	if f, err = o.findReplica(); err != nil {
		return f, nil, err
	}
	snaps, paths := []cairn.SnapshotID{spec.Snapshot}, []string{o.snapshotDir(o.id, spec.Snapshot)}
	if spec.Base != "" {
		snaps, paths = append(snaps, spec.Base), append(paths, o.snapshotDir(o.id, spec.Base))
	}
	if release, err = o.claims.Read(paths...); err != nil {
		return f, nil, err
	}
	for _, snap := range snaps {
		if err := o.checkSnapshotExists(o.id, snap); err != nil {
			release()
			return f, nil, err
		}
	}
	if err := o.checkNotTruncated(f.marker, spec.Snapshot); err != nil {
		release()
		return f, nil, err
	}
	return f, release, nil
}

// Send writes the differences between two snapshots to w.
func (p *Pool) Send(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	return calls.Send(ctx, &p.calls, id, "send snapshot "+string(spec.Snapshot), w, func(w io.Writer) error {
		o := &op{Pool: p, ctx: ctx, id: id}
		f, release, err := o.pinSendSnapshots(spec)
		if err != nil {
			return err
		}
		defer release()
		if isByBlocks, err := o.isComparedByBlocks(f.marker); err != nil {
			return err
		} else if isByBlocks {
			return o.sendVolume(f.marker, spec, w)
		}
		label := archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)}
		return o.withSnapshotDiff(f.marker, spec, func(d archive.Diff) error {
			return d.Write(ctx, w, label, min(max(spec.Version, 1), archive.Partial))
		})
	})
}

// SendSize estimates the size of a stream by comparing both trees.
func (p *Pool) SendSize(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "size of snapshot "+string(spec.Snapshot), func(o *op) (size int64, err error) {
		f, release, err := o.pinSendSnapshots(spec)
		if err != nil {
			return 0, err
		}
		defer release()
		if isByBlocks, err := o.isComparedByBlocks(f.marker); err != nil {
			return 0, err
		} else if isByBlocks {
			return o.volumeSendSize(f.marker, spec)
		}
		err = o.withSnapshotDiff(f.marker, spec, func(d archive.Diff) (err error) {
			size, err = d.Size(ctx)
			return err
		})
		return size, err
	})
}

// withSnapshotDiff calls use with the diff between a stream's snapshot and its base.
func (o *op) withSnapshotDiff(m marker, spec drivers.SendSpec, use func(archive.Diff) error) error {
	if spec.Base == "" {
		return o.withTreeDiff(o.snapshotDir(o.id, spec.Snapshot), "", archive.Diff{}, use)
	}
	versions := versionLookups{o.indexes.getIndex(o.id, spec.Snapshot).lookUpFileVersion, o.indexes.getIndex(o.id, spec.Base).lookUpFileVersion}
	d := archive.Diff{Unchanged: versions.isUnchanged, Scope: o.journals.of(o.id).between(spec.Base, spec.Snapshot), DistrustBase: o.distrustsBase(m, spec.Base)}
	return o.withTreeDiff(o.snapshotDir(o.id, spec.Snapshot), o.snapshotDir(o.id, spec.Base), d, use)
}

// distrustsBase reports whether the receiver's copy of a base may differ from this one, so that the stream
// must contain all data.
func (o *op) distrustsBase(m marker, base cairn.SnapshotID) bool {
	return m.distrusts(base) || o.checkNotTruncated(m, base) != nil
}
