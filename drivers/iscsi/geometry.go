package iscsi

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// geometry describes the file or block device that backs a volume.
type geometry struct {
	size             int64 // bytes that hosts see
	deviceSectorSize int64 // sector size of a block device; 0 for a file
	fileID           string
}

// inspectDisk returns the geometry of spec.Root, and checks that its size suits the volume.
func inspectDisk(spec drivers.ExportSpec) (geometry, error) {
	if spec.Primary != nil { // The target gets a Device of exactly the volume's size instead.
		return geometry{size: spec.Size, deviceSectorSize: cmp.Or(spec.SectorSize, 512)}, nil
	}
	file, err := os.Open(spec.Root)
	if errors.Is(err, fs.ErrNotExist) {
		return geometry{}, fmt.Errorf("%w: %w", cairn.ErrNotFound, err)
	} else if err != nil {
		return geometry{}, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return geometry{}, err
	}
	isDevice := info.Mode().Type() == fs.ModeDevice
	if !isDevice && !info.Mode().IsRegular() {
		return geometry{}, fmt.Errorf("%s: is neither a file nor a block device: %w", spec.Root, cairn.ErrInvalid)
	}
	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return geometry{}, err
	}
	g := geometry{size: cmp.Or(spec.Size, size)}
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		g.fileID = fmt.Sprintf("%d:%d:%d", stat.Dev, stat.Ino, stat.Rdev)
	}
	if isDevice {
		sector, err := unix.IoctlGetUint32(int(file.Fd()), unix.BLKSSZGET)
		if err != nil {
			return geometry{}, fmt.Errorf("%s: sector size: %w", spec.Root, err)
		}
		g.deviceSectorSize = int64(sector)
	}
	return g, checkDiskSize(spec, size, isDevice)
}

// checkDiskSize rejects a disk that is too small, and a block device that is larger than the
// volume. A target exposes the entire device, and data that a host wrote beyond the volume's size
// would be neither replicated nor migrated.
func checkDiskSize(spec drivers.ExportSpec, size int64, isDevice bool) error {
	switch {
	case size < spec.Size || size == 0:
		return fmt.Errorf("%s: has %d bytes, but the volume needs %d: %w", spec.Root, size, spec.Size, cairn.ErrPrecondition)
	case isDevice && spec.Size > 0 && size > spec.Size:
		return fmt.Errorf("%s: the pool has rounded the volume up from %d to %d bytes, and hosts would use the rest over iSCSI; extend the volume to %s: %w",
			spec.Root, spec.Size, size, cairn.FormatSize(size), cairn.ErrNotSupported)
	}
	return nil
}
