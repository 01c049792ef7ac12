package cow

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/internal/block"
)

// Each map has a copy and a checksum. The copy shows that a page is damaged, and the checksum which
// of the two files is intact. The copy gets a page after the map's sync, and has no sync of its own.
// So after a crash it may lack bits, but it never has one that the map lacks.
const (
	// CopySuffix follows the name of a map in the name of its copy.
	CopySuffix = ".copy"
	// headerSize is the offset of the pages in a copy. The header has a seal, or zeros.
	headerSize = 4 << 10
	sealMagic  = "cairnmp1"
	// allPages is blockMap.summedEnd once the checksum is complete.
	allPages = math.MaxInt64
)

// sealState says what the header of a copy has on disk. A seal stores the map's checksum.
type sealState int

const (
	unsealed    sealState = iota
	maybeSealed           // The header must be cleared before a change, and is not trusted.
	sealed
)

var errBadCopy = errors.New("the copy of a block map is unreadable")

// checksum is the sum over all pages, so that a write can update it. An empty page adds nothing.
func (p *page) checksum(index int64) uint64 {
	if *p == (page{}) {
		return 0
	}
	const goldenRatio = 0x9e3779b97f4a7c15 // mixes the index into all bits
	return (uint64(crc32.ChecksumIEEE(p[:])) + 1) * ((2*uint64(index) + 1) * goldenRatio)
}

// mapFiles are the open files of a map. A missing one is nil.
type mapFiles struct{ bits, copy *os.File }

func (m *blockMap) openFiles() (f mapFiles, err error) {
	if f.copy, err = os.OpenFile(m.copyPath, os.O_RDONLY|unix.O_NOFOLLOW, 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return mapFiles{}, copyError(err)
	}
	if f.bits, err = os.OpenFile(m.path, os.O_RDONLY|unix.O_NOFOLLOW, 0); err != nil && (f.copy == nil || !errors.Is(err, fs.ErrNotExist)) {
		f.close()
		return mapFiles{}, err
	}
	return f, nil
}

func (f mapFiles) close() { _, _ = f.bits.Close(), f.copy.Close() } // Nothing was written.

func copyError(err error) error {
	if errors.Is(err, unix.EIO) {
		return fmt.Errorf("%w: %w", errBadCopy, err)
	}
	return err
}

// readSparse fills p from a file, and with zeros beyond its end or if it is nil.
func readSparse(f *os.File, p []byte, offset int64) (err error) {
	var n int
	if f != nil {
		if n, err = f.ReadAt(p, offset); err == io.EOF {
			err = nil
		}
	}
	clear(p[n:])
	return err
}

// identifyFile returns what distinguishes a file from an earlier one with its name.
func identifyFile(path string) ([]byte, error) {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_INO|unix.STATX_BTIME, &st); err != nil {
		return nil, &fs.PathError{Op: "statx", Path: path, Err: err}
	}
	return binary.Append(nil, binary.LittleEndian, []uint64{st.Ino, uint64(st.Btime.Sec), uint64(st.Btime.Nsec)})
}

// encodeSeal binds a checksum to the layer's file of blocks, because the number of a layer is reused.
func (m *blockMap) encodeSeal(checksum uint64) ([]byte, error) {
	identity, err := m.v.identify(m.layer.path + blocksSuffix)
	seal := append(binary.LittleEndian.AppendUint64([]byte(sealMagic), checksum), identity...)
	seal = binary.LittleEndian.AppendUint32(seal, crc32.ChecksumIEEE(seal))
	return append(seal, make([]byte, headerSize-len(seal))...), err
}

// loadSeal reads the header of the copy. It runs before any other use of the map.
func (m *blockMap) loadSeal(f *os.File) error {
	header := make([]byte, headerSize)
	if err := readSparse(f, header, 0); err != nil || bytes.Equal(header, make([]byte, headerSize)) {
		return err
	}
	m.seal = maybeSealed
	checksum := binary.LittleEndian.Uint64(header[len(sealMagic):])
	// Readers report a missing file of blocks.
	if want, err := m.encodeSeal(checksum); err == nil && bytes.Equal(header, want) {
		m.seal = sealed
		m.setChecksum(checksum, allPages)
	}
	return nil
}

func (m *blockMap) setChecksum(checksum uint64, summedEnd int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.checksum, m.summedEnd = checksum, summedEnd
}

// changeCopy opens or creates the copy for a change. After an error, the copy may lack bits.
func (m *blockMap) changeCopy(change func(*os.File) error) error {
	f, err := os.OpenFile(m.copyPath, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err == nil {
		err = errors.Join(change(f), f.Close())
	}
	if err != nil {
		m.setChecksum(0, 0)
	}
	return err
}

// copyPages gives the copy pages that the map durably has. An error costs only protection, so it fails
// no write. Check repairs the copy, or reports why it cannot.
func (m *blockMap) copyPages(pages map[int64]*page) {
	wasSummed := m.summedEnd == allPages
	if err := m.changeCopy(func(f *os.File) error { return writePages(f, headerSize, pages) }); err != nil && wasSummed {
		m.v.log.Warn("cannot update the copy of a block map; will retry", "file", m.copyPath, "err", err)
	}
}

// unseal must precede each change of the checksum. A seal that survived it would undo the change.
func (m *blockMap) unseal() error {
	if m.seal == unsealed {
		return nil
	}
	m.seal = maybeSealed
	err := m.changeCopy(func(f *os.File) error {
		if _, err := f.WriteAt(make([]byte, headerSize), 0); err != nil {
			return err
		}
		return m.v.sync("unseal map", f)
	})
	if err != nil {
		return m.discardCopy(err)
	}
	m.seal = unsealed
	return nil
}

// discardCopy durably removes a copy that has failed. The next Check creates another.
func (m *blockMap) discardCopy(cause error) error {
	m.setChecksum(0, 0)
	if m.seal == sealed {
		m.seal = maybeSealed
	}
	err := m.v.step("discard copy of map", func() error {
		if err := removeIfExists(m.copyPath); err != nil {
			return err
		}
		return pooldir.Sync(filepath.Dir(m.copyPath))
	})
	if err != nil {
		return errors.Join(cause, err)
	}
	m.v.log.Warn("discarded the copy of a block map", "file", m.copyPath, "err", cause)
	m.seal = unsealed
	return nil
}

func removeIfExists(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// completeChecksum brings the copy up to date and computes the checksum, as is needed after a crash or
// an older release. Writers wait for at most one piece.
func (m *blockMap) completeChecksum(ctx context.Context) error {
	for isComplete := false; !isComplete; {
		if err := ctx.Err(); err != nil {
			return err
		}
		err := m.withRepair(func() (err error) {
			isComplete, err = m.sumNextPiece()
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *blockMap) sumNextPiece() (isComplete bool, _ error) {
	m.writing.Lock()
	defer m.writing.Unlock()
	if m.isFrozen || m.isSettled.Load() && m.summedEnd == allPages {
		return true, nil
	}
	f, err := m.open()
	if err != nil {
		return false, err
	}
	defer f.close()
	if m.summedEnd == allPages { // The copy has a seal.
		return true, nil
	} else if err := m.unseal(); err != nil {
		return false, err
	}
	start := m.summedEnd * pageSpan
	for piece := range block.Ranges(m.summary.ranges(Range{Start: start, End: math.MaxInt64}, maxScan)).Pieces(maxScan) {
		first, pages := piece.Start/pageSpan, make([]byte, piece.Len()/pageSpan*pageSize)
		if err := m.readPages(f, pages, first); err != nil {
			return false, err
		}
		err := m.changeCopy(func(f *os.File) error {
			_, err := f.WriteAt(pages, headerSize+first*pageSize)
			return err
		})
		if err != nil {
			return false, err
		}
		checksum := m.checksum
		for i := range piece.Len() / pageSpan {
			checksum += (*page)(pages[i*pageSize:]).checksum(first + i)
		}
		m.setChecksum(checksum, piece.End/pageSpan)
	}
	if m.summedEnd*pageSpan > start {
		return false, nil
	}
	m.setChecksum(m.checksum, allPages)
	return true, nil
}

// storeChecksum seals the copy, if the checksum is complete. With onlyIfIdle it skips a map that has
// changed since the previous call, so that busy writers do not keep unsealing it.
func (m *blockMap) storeChecksum(onlyIfIdle bool) error {
	m.writing.Lock()
	defer m.writing.Unlock()
	wasBusy := m.isBusy
	m.isBusy = false
	if !m.isSettled.Load() || m.isFrozen || m.summedEnd != allPages || m.seal == sealed || len(m.pinned) > 0 || wasBusy && onlyIfIdle || m.checksum == 0 {
		return nil
	}
	seal, err := m.encodeSeal(m.checksum)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // CheckLayer reports it.
	} else if err != nil {
		return err
	}
	return m.changeCopy(func(f *os.File) error {
		if err := m.v.sync("sync copy of map", f); err != nil {
			return err
		}
		// A seal that a crash loses costs only another completeChecksum.
		m.seal = maybeSealed
		_, err := f.WriteAt(seal, 0)
		if err == nil {
			m.seal = sealed
		}
		return err
	})
}
