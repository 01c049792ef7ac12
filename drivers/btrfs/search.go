package btrfs

import (
	"encoding/binary"
	"fmt"
	"math"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// key identifies an item in a subvolume's B-tree. The kernel sorts items by these fields, in this
// order.
type key struct {
	inode  uint64
	kind   uint32
	offset uint64
}

const (
	inodeItem  = 1   // BTRFS_INODE_ITEM_KEY
	dirItem    = 84  // BTRFS_DIR_ITEM_KEY
	extentItem = 108 // BTRFS_EXTENT_DATA_KEY
	rootItem   = 132 // BTRFS_ROOT_ITEM_KEY

	rootTree = 1 // BTRFS_ROOT_TREE_OBJECTID, the tree that describes all subvolumes

	treeSearch = 0xc0709411 // BTRFS_IOC_TREE_SEARCH_V2
)

// successor returns the smallest key greater than k. It wraps around after the largest key.
func (k key) successor() key {
	if k.offset++; k.offset > 0 {
		return k
	}
	if k.kind++; k.kind <= math.MaxUint8 {
		return k
	}
	return key{inode: k.inode + 1}
}

// searchArgs is struct btrfs_ioctl_search_args_v2 of linux/btrfs.h with its buffer. Tree 0 selects
// the open subvolume.
type searchArgs struct {
	Tree                         uint64
	MinInode, MaxInode           uint64
	MinOffset, MaxOffset         uint64
	MinGeneration, MaxGeneration uint64
	MinKind, MaxKind             uint32
	Items                        uint32 // in: maximum number of items; out: number returned
	_                            uint32
	_                            [4]uint64
	Size                         uint64
	Buffer                       [64 << 10]byte
}

// searchHeaderSize is the size of struct btrfs_ioctl_search_header, which precedes each item.
const searchHeaderSize = 32

// forEachBTreeItem calls visit for each B-tree item of a subvolume in the key range [from, to]. It
// may skip items that are older than the given generation.
func (s *searchArgs) forEachBTreeItem(subvolume int, from, to key, since uint64, visit func(at key, item []byte)) error {
	for {
		s.MinInode, s.MinKind, s.MinOffset, s.MinGeneration = from.inode, from.kind, from.offset, since
		s.MaxInode, s.MaxKind, s.MaxOffset, s.MaxGeneration = to.inode, to.kind, to.offset, math.MaxUint64
		s.Items, s.Size = math.MaxUint32, uint64(len(s.Buffer))
		if err := ioctl(subvolume, treeSearch, unsafe.Pointer(s)); err != nil {
			return fmt.Errorf("search subvolume: %w", err)
		}
		rest := s.Buffer[:]
		for range s.Items {
			from = key{binary.NativeEndian.Uint64(rest[8:]), binary.NativeEndian.Uint32(rest[24:]), binary.NativeEndian.Uint64(rest[16:])}
			end := searchHeaderSize + binary.NativeEndian.Uint32(rest[28:])
			visit(from, rest[searchHeaderSize:end])
			rest = rest[end:]
		}
		if s.Items == 0 || from == to {
			return nil
		}
		from = from.successor()
	}
}

// bytesWrittenSince sums the file data of a subvolume that was written in generation since or
// later. It avoids "btrfs subvolume find-new", which crashes on paths longer than 4,096 bytes.
func bytesWrittenSince(subvolume int, since uint64) (bytes int64, err error) {
	last := key{math.MaxUint64, math.MaxUint8, math.MaxUint64}
	err = new(searchArgs).forEachBTreeItem(subvolume, key{}, last, since, func(at key, item []byte) {
		if at.kind == extentItem {
			bytes += extentSize(item, since)
		}
	})
	return bytes, err
}

// extentSize returns the data size of a struct btrfs_file_extent_item, or 0 if the extent is a hole
// or older than since.
func extentSize(item []byte, since uint64) int64 {
	const inline, head, fullSize = 0, 21, 53
	switch {
	case len(item) < head || binary.LittleEndian.Uint64(item) < since:
		return 0
	case item[20] == inline:
		return int64(binary.LittleEndian.Uint64(item[8:]))
	case len(item) < fullSize || binary.LittleEndian.Uint64(item[21:]) == 0:
		// The item is truncated or describes a hole.
		return 0
	}
	return int64(binary.LittleEndian.Uint64(item[45:]))
}

// inodeVersion holds the transactions in which an inode was created and last changed.
type inodeVersion struct{ created, changed uint64 }

// readInodeVersion returns the version of an inode, or the zero value if it cannot be read.
func (s *searchArgs) readInodeVersion(subvolume int, inode uint64) (v inodeVersion) {
	at := key{inode: inode, kind: inodeItem}
	err := s.forEachBTreeItem(subvolume, at, at, 0, func(_ key, item []byte) {
		if len(item) >= 16 {
			v = inodeVersion{binary.LittleEndian.Uint64(item), binary.LittleEndian.Uint64(item[8:])}
		}
	})
	if err != nil {
		return inodeVersion{}
	}
	return v
}

// newFileUnchangedPredicate returns a function that reports whether a file is the same in a
// snapshot and its base. The function compares inode versions, so it does not depend on clocks.
// Taking a snapshot ends a transaction, so any later write changes the inode's version. This also
// holds for data that a revert copied from the snapshot.
func newFileUnchangedPredicate(snapshot, base int) func(n *tree.Node, before *unix.Stat_t) bool {
	s := new(searchArgs)
	return func(n *tree.Node, before *unix.Stat_t) bool {
		if n.Stat.Ino != before.Ino {
			return false
		}
		now := s.readInodeVersion(snapshot, n.Stat.Ino)
		return now != inodeVersion{} && now == s.readInodeVersion(base, before.Ino)
	}
}
