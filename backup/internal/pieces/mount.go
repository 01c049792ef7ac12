package pieces

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/fusemount"
)

// killTimeout is how long a failed read waits for the signal that kills its caller.
const killTimeout = 5 * time.Second

// Mount is a file system with a manifest and its pieces. It has no mount point, so that a crash leaves
// nothing behind.
type Mount struct {
	// Dir is the path by which a child process enters the file system.
	Dir   string
	root  int
	files *fileSystem
}

// NewMount serves the pieces from disk. It needs root and /dev/fuse. After a failed read it calls
// abort, which must kill the reader: restic would skip the piece and commit the rest.
func NewMount(m *Manifest, disk io.ReaderAt, abort func(error)) (*Mount, error) {
	text, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	pid, err := os.Readlink("/proc/self")
	if err != nil {
		return nil, err
	}
	point, err := os.MkdirTemp("", "cairn-backup-")
	if err != nil {
		return nil, err
	}
	defer os.Remove(point)
	files := &fileSystem{RawFileSystem: fuse.NewDefaultRawFileSystem(), manifest: m, text: text, disk: disk, abort: abort}
	options := &fuse.MountOptions{
		Name: "cairn", DirectMountStrict: true, DisableXAttrs: true, DisableReadDirPlus: true, DisableSplice: true, MaxWrite: 1 << 20,
	}
	if _, err := fusemount.MountRaw(point, files, options); err != nil {
		return nil, err
	}
	root, err := unix.Open(point, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err := errors.Join(err, unix.Unmount(point, unix.MNT_DETACH)); err != nil {
		_ = unix.Close(root) // It may not be open.
		return nil, err
	}
	return &Mount{Dir: fmt.Sprintf("/proc/%s/fd/%d", pid, root), root: root, files: files}, nil
}

// Close waits for the reads of the disk. The kernel ends the file system when its last user has exited.
func (m *Mount) Close() error {
	m.files.mu.Lock()
	m.files.disk = nil
	m.files.mu.Unlock()
	return unix.Close(m.root)
}

// fileSystem derives each entry from its node ID. The library's tree of inodes would need memory for
// each of a million pieces.
type fileSystem struct {
	fuse.RawFileSystem
	manifest *Manifest
	text     []byte
	abort    func(error)

	mu   sync.RWMutex
	disk io.ReaderAt // nil after Close
}

// An entry's node ID is the sum of firstEntryID, its offset and its level.
const (
	manifestID = fuse.FUSE_ROOT_ID + 1 + iota
	firstEntryID
)

// cacheTime can be long, because nothing changes.
const cacheTime = 24 * time.Hour

func (e Entry) id() uint64 { return firstEntryID + uint64(e.offset) + uint64(e.level) }

func entryOf(id uint64) Entry { return Entry{int(id%Size - firstEntryID), int64(id - id%Size)} }

// attributes gives each file its version as the time of modification.
func (f *fileSystem) attributes(id uint64) fuse.Attr {
	attr := fuse.Attr{Ino: id, Nlink: 1, Mode: unix.S_IFREG | 0o400}
	switch {
	case id == manifestID:
		attr.Size, attr.Mtime = uint64(len(f.text)), uint64(f.manifest.Version)
	case id == fuse.FUSE_ROOT_ID || entryOf(id).level > 0:
		attr.Mode = unix.S_IFDIR | 0o700
	default:
		piece := f.manifest.pieceAt(entryOf(id).offset)
		i, _ := f.manifest.overlapping(piece)
		attr.Size, attr.Mtime = uint64(piece.Len()), uint64(f.manifest.Versions[i])
	}
	return attr
}

func (f *fileSystem) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	out.Attr = f.attributes(in.NodeId)
	out.SetTimeout(cacheTime)
	return fuse.OK
}

func (f *fileSystem) find(parent uint64, name string) (id uint64, ok bool) {
	if parent == fuse.FUSE_ROOT_ID {
		if top := (Entry{level: topLevel}); name == top.name() {
			return top.id(), true
		}
		return manifestID, name == ManifestFile
	}
	dir := entryOf(parent)
	offset, err := strconv.ParseInt(name, 10, 64)
	if err != nil || offset < 0 || entryAt(dir.level, offset) != dir {
		return 0, false
	}
	child := entryAt(dir.level-1, offset)
	first, end := f.manifest.overlapping(child.covers())
	return child.id(), first < end && child.name() == name
}

func (f *fileSystem) Lookup(_ <-chan struct{}, in *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	id, ok := f.find(in.NodeId, name)
	if !ok {
		return fuse.ENOENT
	}
	out.NodeId, out.Attr = id, f.attributes(id)
	out.SetEntryTimeout(cacheTime)
	out.SetAttrTimeout(cacheTime)
	return fuse.OK
}

func (*fileSystem) OpenDir(<-chan struct{}, *fuse.OpenIn, *fuse.OpenOut) fuse.Status { return fuse.OK }

func (f *fileSystem) ReadDir(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	var all []fuse.DirEntry
	if in.NodeId == fuse.FUSE_ROOT_ID {
		top := Entry{level: topLevel}
		all = []fuse.DirEntry{{Name: ManifestFile, Ino: manifestID}, {Name: top.name(), Ino: top.id()}}
	} else {
		for child := range f.manifest.children(entryOf(in.NodeId)) {
			all = append(all, fuse.DirEntry{Name: child.name(), Ino: child.id()})
		}
	}
	for _, entry := range all[min(in.Offset, uint64(len(all))):] {
		if !out.AddDirEntry(entry) {
			break
		}
	}
	return fuse.OK
}

// Open bypasses the page cache, because restic reads each piece once.
func (*fileSystem) Open(_ <-chan struct{}, _ *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	out.OpenFlags = fuse.FOPEN_DIRECT_IO
	return fuse.OK
}

func (f *fileSystem) Read(interrupted <-chan struct{}, in *fuse.ReadIn, buffer []byte) (fuse.ReadResult, fuse.Status) {
	size := f.attributes(in.NodeId).Size
	start := min(in.Offset, size)
	data := buffer[:min(uint64(in.Size), size-start)]
	if in.NodeId == manifestID {
		copy(data, f.text[start:])
	} else if err := f.readDisk(data, entryOf(in.NodeId).offset+int64(start)); err != nil {
		f.abort(err)
		select {
		case <-interrupted:
		case <-time.After(killTimeout):
		}
		return nil, fuse.EIO
	}
	return fuse.ReadResultData(data), fuse.OK
}

func (f *fileSystem) readDisk(data []byte, offset int64) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.disk == nil {
		return os.ErrClosed
	}
	if len(data) == 0 {
		return nil
	}
	if n, err := f.disk.ReadAt(data, offset); n < len(data) || !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}
