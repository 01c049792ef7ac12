package btrfs

import (
	"io"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Pools with different drivers exchange only the "files" directory of a snapshot, as an archive.
// The base is identified by its name alone.

// ExchangeVersion implements drivers.Exchanger.
func (p *Pool) ExchangeVersion() int { return archive.Version }

var _ drivers.Exchanger = (*Pool)(nil)

// sendToOtherDriver writes the files of a snapshot, or their differences from those of a base.
func (o *op) sendToOtherDriver(spec drivers.SendSpec, paths []string, w io.Writer) error {
	top, err := openFilesDir(paths[0])
	if err != nil {
		return err
	}
	defer top.Release()
	d := archive.Diff{Tree: top}
	if len(paths) > 1 {
		if d.Base, err = openFilesDir(paths[1]); err != nil {
			return err
		}
		defer d.Base.Release()
		d.Unchanged = newFileUnchangedPredicate(top.FD(), d.Base.FD())
	}
	return d.Write(o.ctx, w, archiveLabel(spec.Snapshot, spec.Base), min(max(spec.Version, 1), archive.Version))
}

func openFilesDir(subvolume string) (*tree.Dir, error) {
	return tree.Open(unix.AT_FDCWD, filepath.Join(subvolume, "files"))
}

// receiveFromOtherDriver creates a subvolume from another driver's stream. leftOut describes the
// files that the stream could not carry.
func (o *op) receiveFromOtherDriver(path string, spec drivers.ReceiveSpec, r io.Reader) (leftOut string, err error) {
	stream, err := archive.Open(r, archiveLabel(spec.Snapshot, spec.Base))
	if err != nil {
		return "", err
	}
	if spec.Base == "" {
		err = o.createSubvolumeWithDirs(path)
	} else {
		err = o.snapshotSubvolume("begin tree", o.replicaPath("snapshots", string(spec.Base)), path, false)
	}
	if err != nil {
		return "", err
	}
	files, err := openFilesDir(path)
	if err != nil {
		return "", err
	}
	defer files.Release()
	var missing archive.Missing
	err = o.runModifyingStep("receive files", func() error {
		missing, err = stream.Apply(o.ctx, files, tree.DoUntilCancelled(o.ctx))
		return err
	})
	if err != nil {
		return "", err
	}
	return missing.String(), o.markSubvolumeReceived(path)
}

// markSubvolumeReceived marks a locally unpacked subvolume as received and read-only, so that it
// can be the base of streams to other btrfs pools.
func (o *op) markSubvolumeReceived(path string) error {
	s, top, err := openSubvolume(path)
	if err != nil {
		return err
	}
	defer top.Release()
	if err := o.runModifyingStep("set received", func() error { return setReceivedUUID(top, identity{s.UUID, s.Changed}) }); err != nil {
		return err
	}
	return o.setReadOnly(path, true)
}
