package raftlog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/cairn-storage/cairn"
)

// The layout of bbolt's pages, in the machine's byte order.
const (
	pageHeader  = 16 // ID (8 bytes), flags (2), elements (2), overflow pages (4)
	elementSize = 16 // branch: offset, key size (4 each), page (8); leaf: flags, offset, key size, value size (4 each)
	// A bucket header has a root page ID and a sequence number, 8 bytes each. If the root is 0, an
	// inline page follows.
	bucketHeader = 16

	branchPage    = 0x01
	leafPage      = 0x02
	bucketElement = 0x01
)

// checkDatabase returns cairn.ErrCorrupt for a file that would crash bbolt. bbolt maps the file and
// trusts its contents. Damage causes a fault or a panic, sometimes in bbolt's own goroutines
// (including those of Tx.Check), where no caller can recover. A read-only open is safe, because it
// touches only the two meta pages.
func checkDatabase(path string) error {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 { // The database is new.
		return nil
	}
	if err != nil {
		return err
	}
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: lockTimeout})
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.EIO || errors.Is(err, bolterrors.ErrTimeout) {
		return err
	}
	if err != nil {
		return corruptError(err)
	}
	defer db.Close()
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return db.View(func(tx *bbolt.Tx) error {
		if info, err = file.Stat(); err != nil { // Stat again now that the file is locked.
			return err
		}
		if info.Size() < tx.Size() {
			return corruptError(fmt.Errorf("it has %d of %d bytes", info.Size(), tx.Size()))
		}
		size := uint64(db.Info().PageSize)
		c := &pageChecker{file: file, pageSize: size, seen: make([]bool, uint64(tx.Size())/size)}
		return corruptError(c.checkPage(uint64(tx.Cursor().Bucket().Root()), nil, nil))
	})
}

func corruptError(cause error) error {
	if cause == nil {
		return nil
	}
	return fmt.Errorf("is damaged: %v: %w", cause, cairn.ErrCorrupt)
}

// pageChecker validates the reachable pages of a bbolt database.
type pageChecker struct {
	file     io.ReaderAt
	pageSize uint64
	seen     []bool // visited pages, indexed by page ID
}

// checkPage checks the tree below a page, whose keys must be in [low, high). nil is unbounded.
func (c *pageChecker) checkPage(id uint64, low, high []byte) error {
	pages := uint64(len(c.seen))
	if id < 2 || id >= pages {
		return fmt.Errorf("page %d is out of range", id)
	}
	page := make([]byte, c.pageSize)
	if _, err := c.file.ReadAt(page, int64(id*c.pageSize)); err != nil {
		return err
	}
	overflow := uint64(binary.NativeEndian.Uint32(page[12:]))
	if binary.NativeEndian.Uint64(page) != id || id+overflow >= pages {
		return fmt.Errorf("page %d has an invalid header", id)
	}
	for i := id; i <= id+overflow; i++ {
		if c.seen[i] {
			return fmt.Errorf("page %d is used twice", i)
		}
		c.seen[i] = true
	}
	page = append(page, make([]byte, overflow*c.pageSize)...)
	if _, err := c.file.ReadAt(page[c.pageSize:], int64((id+1)*c.pageSize)); err != nil {
		return err
	}
	return c.checkPageElements(id, page, low, high)
}

func (c *pageChecker) checkPageElements(id uint64, page, low, high []byte) error {
	elements, ok := parseElements(page)
	if !ok {
		return fmt.Errorf("page %d is invalid", id)
	}
	for i, e := range elements {
		next := high
		if i+1 < len(elements) {
			next = elements[i+1].key
		}
		var err error
		switch {
		case bytes.Compare(e.key, low) < 0 || next != nil && bytes.Compare(e.key, next) >= 0:
			err = fmt.Errorf("page %d has keys out of order", id)
		case e.isBranch:
			err = c.checkPage(e.child, e.key, next)
		case !e.isBucket:
		case len(e.value) < bucketHeader:
			err = fmt.Errorf("page %d has an invalid bucket", id)
		case binary.NativeEndian.Uint64(e.value) == 0:
			err = c.checkPageElements(id, e.value[bucketHeader:], nil, nil)
		default:
			err = c.checkPage(binary.NativeEndian.Uint64(e.value), nil, nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

type element struct {
	key, value         []byte
	child              uint64
	isBranch, isBucket bool
}

// parseElements returns the elements of a bbolt page. It reports false if the page is neither a
// branch nor a leaf, or if an element extends beyond the page.
func parseElements(page []byte) ([]element, bool) {
	if len(page) < pageHeader {
		return nil, false
	}
	order := binary.NativeEndian
	flags, count := order.Uint16(page[8:]), int(order.Uint16(page[10:]))
	if flags != leafPage && (flags != branchPage || count == 0) || pageHeader+count*elementSize > len(page) {
		return nil, false
	}
	elements := make([]element, count)
	for i := range elements {
		e, data := &elements[i], page[pageHeader+i*elementSize:]
		field := func(n int) uint64 { return uint64(order.Uint32(data[4*n:])) }
		offset, keySize, valueSize := field(1), field(2), field(3)
		if e.isBranch = flags == branchPage; e.isBranch {
			offset, keySize, valueSize, e.child = field(0), field(1), 0, order.Uint64(data[8:])
		} else {
			e.isBucket = field(0)&bucketElement != 0
		}
		if keySize == 0 || offset < elementSize || offset+keySize+valueSize > uint64(len(data)) {
			return nil, false
		}
		e.key, e.value = data[offset:][:keySize], data[offset+keySize:][:valueSize]
	}
	return elements, true
}
