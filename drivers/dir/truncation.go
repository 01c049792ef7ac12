package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/image"
)

// A clone or revert extends a snapshot's image to the size of the volume. So only the size in the marker
// distinguishes a truncated full copy from the snapshot of a smaller volume.

// recordSnapshotSize adds the size of the snapshot in dir to a volume's marker, if that is or will
// become a full copy. It does not write the marker.
func (o *op) recordSnapshotSize(m *marker, snap cairn.SnapshotID, dir string) error {
	if !m.Volume {
		return nil
	}
	delete(m.SnapshotSizes, snap)
	ref, err := readOptionalJSON[layerRef](filepath.Join(dir, layerRefFile))
	if err != nil || ref != nil && !o.reflink {
		return err
	}
	var size int64
	if ref != nil {
		size = ref.Size
	} else if size, _, err = image.Size(dir); err != nil {
		return err
	}
	if m.SnapshotSizes == nil {
		m.SnapshotSizes = map[cairn.SnapshotID]int64{}
	}
	m.SnapshotSizes[snap] = size
	return nil
}

// checkNotTruncated returns cairn.ErrCorrupt if the image of a ready snapshot has become shorter. It
// accepts a snapshot without an image, which is layered or fails to open.
func (o *op) checkNotTruncated(m marker, snap cairn.SnapshotID) error {
	recorded, ok := m.SnapshotSizes[snap]
	if !ok {
		return nil
	}
	size, _, err := image.Size(o.snapshotDir(o.id, snap))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err == nil && size < recorded {
		return fmt.Errorf("the file of snapshot %s was truncated from %d to %d bytes: %w", snap, recorded, size, cairn.ErrCorrupt)
	}
	return err
}
