package drivertest

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Disk implements Data for volumes, which are raw files or block devices.
type Disk struct {
	// Written calls visit, in order, for each range of a device that may hold nonzero data. If it
	// is nil, the whole device is read.
	Written func(root string, visit func(start, end int64) error) error
}

var _ Volumes = Disk{}

// sector is the unit in which Fingerprint skips zeros.
const sector = 512

// Fill implements Data. It writes at the start, in the middle, at an offset derived from seed, and
// at the very end. The rest is zeroed, with holes where possible.
func (Disk) Fill(root, seed string) (err error) {
	f, err := os.OpenFile(root, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	if err := zeroVolume(f, size); err != nil {
		return err
	}
	h := fnv.New32a()
	h.Write([]byte(seed))
	for at, text := range map[int64]string{
		0: seed, size/2 - 100: strings.Repeat(seed+"\n", 5_000), size/4 + int64(h.Sum32())%(size/8): "here " + seed, size - int64(len(seed)): seed,
	} {
		if _, err := f.WriteAt([]byte(text), at); err != nil {
			return err
		}
	}
	return f.Sync()
}

// zeroVolume zeroes the whole file or device.
func zeroVolume(f *os.File, size int64) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.Mode().IsRegular() {
		return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, size)
	}
	err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, size)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	// blkDiscard is BLKDISCARD from linux/fs.h. Discarding is the only fast way to zero a thin
	// volume.
	const blkDiscard = 0x1277
	area := [2]uint64{0, uint64(size)}
	switch _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), blkDiscard, uintptr(unsafe.Pointer(&area))); errno {
	case 0:
		return nil
	case unix.EOPNOTSUPP: // A thick volume with snapshots does not support discard.
		return overwriteWithZeros(f, size)
	default:
		return fmt.Errorf("%s: discard: %w", f.Name(), errno)
	}
}

// overwriteWithZeros writes zeros over every chunk that contains nonzero data.
func overwriteWithZeros(f *os.File, size int64) error {
	part, zeros := make([]byte, 1<<20), make([]byte, 1<<20)
	for at := int64(0); at < size; at += int64(len(part)) {
		n, err := f.ReadAt(part, at)
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		if !bytes.Equal(part[:n], zeros[:n]) {
			if _, err := f.WriteAt(zeros[:n], at); err != nil {
				return err
			}
		}
	}
	return nil
}

// Fingerprint implements Data. It hashes the nonzero sectors and skips holes.
func (d Disk) Fingerprint(root string) (fingerprint string, err error) {
	f, err := os.Open(root)
	if err != nil {
		return "", err
	}
	defer f.Close()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return "", err
	}
	sum, used := sha256.New(), 0
	buffer, zeros := make([]byte, 64<<10), make([]byte, sector)
	read := func(start, end int64) error {
		for at := start &^ (sector - 1); at < end; at += int64(len(buffer)) {
			n, err := f.ReadAt(buffer[:min(int64(len(buffer)), end-at)], at)
			if err != nil && !errors.Is(err, io.EOF) {
				return err
			}
			for i := 0; i < n; i += sector {
				if part := buffer[i:min(i+sector, n)]; !bytes.Equal(part, zeros[:len(part)]) {
					used++
					sum.Write(binary.LittleEndian.AppendUint64(nil, uint64(at)+uint64(i)))
					sum.Write(part)
				}
			}
		}
		return nil
	}
	// Only regular files report their holes, so a block device needs d.Written or a full read.
	switch info, statErr := f.Stat(); {
	case statErr != nil:
		err = statErr
	case info.Mode().IsRegular():
		err = tree.Extents(f, size, read, func() error { return nil })
	case d.Written != nil:
		err = d.Written(root, read)
	default:
		err = read(0, size)
	}
	return fmt.Sprintf("%d sectors with data, %x", used, sum.Sum(nil)), err
}

// Size implements Volumes.
func (Disk) Size(root string) (size, allocated int64, err error) {
	f, err := os.Open(root)
	if err != nil {
		return 0, 0, err
	}
	defer f.Close()
	if size, err = f.Seek(0, io.SeekEnd); err != nil {
		return 0, 0, err
	}
	var st unix.Stat_t
	err = unix.Fstat(int(f.Fd()), &st)
	return size, st.Blocks * 512, err
}

// OfVolumes returns a harness that tests volumes on the same storage. Each volume is an image file
// in its own directory.
func (h Harness) OfVolumes() Harness {
	storages := h.New
	h.Data, h.New = Disk{}, func(t *testing.T) (Storage, func()) {
		s, remove := storages(t)
		return imageStorage{s}, remove
	}
	return h
}

// imageStorage wraps a Storage so that its unmanaged objects are volume images.
type imageStorage struct{ Storage }

func (s imageStorage) Plant(name string) (string, error) {
	root, err := s.Storage.Plant(name)
	if err != nil {
		return "", err
	}
	return image.Path(root), image.Make(root, gib)
}

func (s imageStorage) PlantSnapshot(id cairn.ReplicaID, name string) error {
	return s.Storage.(SnapshotPlanter).PlantSnapshot(id, name)
}

func (s imageStorage) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	foreign, debris, err := s.Storage.Survey(objects)
	for name, root := range foreign {
		foreign[name] = image.Path(root)
	}
	return foreign, debris, err
}
