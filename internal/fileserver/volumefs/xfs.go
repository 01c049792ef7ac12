package volumefs

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/bits"
	"os"
	"sync/atomic"
	"unsafe"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/localdisk"
)

// blockSize is the size of both the blocks and the sectors of the file systems.
const blockSize = localdisk.LoopBlockSize

// Fields of the superblock, from struct xfs_dsb in Linux's xfs_format.h.
const (
	superblockMagic   = "XFSB"
	uuidOffset        = 32
	groupBlocksOffset = 84
	groupCountOffset  = 88
	groupLogOffset    = 124
	crcOffset         = 224
)

// groupSize is the size of the four allocation groups that mkfs.xfs gives cairn.MinFormattedSize.
const groupSize = cairn.MinFormattedSize / 4

// enlargeOnlyGroup turns the single allocation group of a new file system into the short last group
// of groupSize. The numbers of blocks and inodes in the first group do not depend on that size.
func enlargeOnlyGroup(superblock []byte) {
	const blocks = groupSize / blockSize
	if binary.BigEndian.Uint32(superblock[groupCountOffset:]) != 1 || binary.BigEndian.Uint32(superblock[groupBlocksOffset:]) >= blocks {
		return
	}
	binary.BigEndian.PutUint32(superblock[groupBlocksOffset:], blocks)
	superblock[groupLogOffset] = byte(bits.Len32(blocks - 1))
	updateChecksum(superblock)
}

func updateChecksum(superblock []byte) {
	binary.LittleEndian.PutUint32(superblock[crcOffset:], 0)
	binary.LittleEndian.PutUint32(superblock[crcOffset:], crc32.Checksum(superblock[:blockSize], crc32.MakeTable(crc32.Castagnoli)))
}

// relabeled reports another UUID to the programs that read a mounted device. Ganesha identifies a
// file system by that UUID, which snapshots and clones inherit. Changing it on the disk would need
// a clean log, rewrite all of the log, and not be atomic. XFS reads its first superblock only while
// it mounts.
type relabeled struct {
	block.Device
	uuid      uuid.UUID
	isMounted atomic.Bool
}

func (r *relabeled) WriteDurably(ctx context.Context, p []byte, offset int64) error {
	return block.WriteDurably(ctx, r.Device, p, offset)
}

func (r *relabeled) Read(ctx context.Context, p []byte, offset int64) error {
	err := r.Device.Read(ctx, p, offset)
	if err == nil && offset == 0 && r.isMounted.Load() {
		copy(p[uuidOffset:], r.uuid[:])
		updateChecksum(p)
	}
	return err
}

// geometry is struct xfs_fsop_geom_v1 of Linux's xfs_fs.h.
type geometry struct {
	_, _, groupBlocks, _, _, _, _, inodePercent uint32
	dataBlocks                                  uint64
	_                                           [72]byte
}

// growthRequest is struct xfs_growfs_data.
type growthRequest struct {
	blocks       uint64
	inodePercent uint32
}

const (
	ioctlGeometry = 0x80705864 // XFS_IOC_FSGEOMETRY_V1
	ioctlGrow     = 0x4010586e // XFS_IOC_FSGROWFSDATA
	// minGroupBlocks is XFS_MIN_AG_BLOCKS. The kernel omits a smaller allocation group.
	minGroupBlocks = 64
)

// growXFS extends the file system at the mount point to the size, unless it is as large. It calls
// growDevice before that.
func growXFS(point string, size int64, growDevice func() error) error {
	dir, err := os.Open(point)
	if err != nil {
		return err
	}
	defer dir.Close()
	var now geometry
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), ioctlGeometry, uintptr(unsafe.Pointer(&now))); errno != 0 {
		return fmt.Errorf("read the geometry: %w", errno)
	}
	request := growthRequest{uint64(size / blockSize), now.inodePercent}
	if rest := request.blocks % uint64(now.groupBlocks); rest < minGroupBlocks {
		request.blocks -= rest
	}
	if request.blocks <= now.dataBlocks {
		return nil
	}
	if err := growDevice(); err != nil {
		return err
	}
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, dir.Fd(), ioctlGrow, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return errno
	}
	return nil
}
