// Package volume owns the bytes of volumes. It alone opens, clones, reverts and deletes them, stacks
// their layers, and handles the side objects of a synchronous replica: its metadata, its checksums
// and its write log. ../DESIGN.md lists the layers, and says how to add one.
package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// Volume is an open volume or snapshot, as its hosts see it.
type Volume struct {
	// Device is the top layer. It is a field, so that its optional fast paths stay visible.
	Device block.Device

	bottom block.Snapshot // the open file, or a snapshot that only its pool or primary can read
	root   string
	plain  *plain // nil unless the device writes to the file directly
}

// snapshotOpener is a primary that verifies the reads of its snapshots.
type snapshotOpener interface {
	OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error)
}

// Open opens the volume or snapshot of an export. It blocks while the disk hangs.
func Open(ctx context.Context, spec drivers.ExportSpec) (_ *Volume, err error) {
	v, isSnapshot := &Volume{root: spec.Root}, spec.ID.Snapshot != ""
	switch {
	case spec.Primary != nil && isSnapshot:
		primary, ok := spec.Primary.(snapshotOpener)
		if !ok {
			return nil, fmt.Errorf("the primary cannot read snapshots: %w", cairn.ErrNotSupported)
		}
		v.bottom, err = primary.OpenSnapshot(ctx, spec.ID.Snapshot)
		v.Device = readOnly{v.bottom}
	case spec.Primary != nil:
		v.bottom, err = blockfile.OpenDevice(spec.Root, true)
		v.Device = fromPrimary(spec.Primary, v.bottom)
	case spec.Layers != nil && isSnapshot:
		v.bottom, err = openLayeredSnapshot(ctx, spec.Layers, spec.ID.Replica, spec.ID.Snapshot)
		v.Device = readOnly{v.bottom}
	default:
		v.plain = new(plain)
		if spec.Layers != nil {
			if v.plain.Hook, err = spec.Layers.OpenWriteHook(ctx, spec.ID.Replica); err != nil {
				return nil, err
			}
		}
		v.plain.Device, err = blockfile.OpenDevice(spec.Root, spec.ReadOnly || isSnapshot)
		v.Device, v.bottom = v.plain, v.plain.Device
	}
	if err != nil {
		return nil, err
	}
	return v, nil
}

// Close closes the volume without a flush.
func (v *Volume) Close() error { return v.bottom.Close() }

// ErrReplaced means that the volume's path refers to a different device than the open one.
var ErrReplaced = errors.New("the device was replaced")

// RefreshSize returns the size that the volume has in its pool now.
func (v *Volume) RefreshSize() (int64, error) {
	d, ok := v.bottom.(*blockfile.Device)
	if !ok {
		return v.bottom.Size(), nil
	}
	if err := checkSameFile(d.File.File, v.root); err != nil {
		return 0, err
	}
	// Seeking is safe, because no other code uses the file offset.
	size, err := d.File.Seek(0, io.SeekEnd)
	if err != nil {
		return 0, fmt.Errorf("size: %w", err)
	}
	d.SetSize(size)
	return size, nil
}

func checkSameFile(file *os.File, path string) error {
	opened, err := file.Stat()
	if err != nil {
		return err
	}
	named, err := os.Stat(path)
	if err == nil && !os.SameFile(opened, named) {
		return ErrReplaced
	}
	return err
}

// SyncSize makes the size of a volume that has grown durable. A primary has done that itself.
func (v *Volume) SyncSize() error {
	if v.plain == nil {
		return nil
	}
	return v.plain.recordSync(v.plain.File.Sync())
}

// TargetPath returns the path that a target outside this process may serve. It returns "" for a
// volume with layers or a rate limit, which needs a device from package localdisk.
func TargetPath(spec drivers.ExportSpec) string {
	if spec.Primary != nil || spec.Rate != (cairn.Rate{}) {
		return ""
	}
	return spec.Root
}

type readOnly struct{ block.Reader }

func (readOnly) Write(context.Context, []byte, int64) error      { return unix.EROFS }
func (readOnly) Zero(context.Context, drivers.Range, bool) error { return unix.EROFS }
func (readOnly) Flush(context.Context) error                     { return nil }
