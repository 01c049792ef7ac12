package sim

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"
)

// identity holds the attributes common to file systems, snapshots and bookmarks.
type identity struct {
	guid      uint64
	createtxg uint64
	creation  int64 // Unix seconds
}

// dataset is a simulated ZFS file system.
type dataset struct {
	name string
	identity
	object     uint64            // number of the storage directory below ZFS.hidden; stable across renames
	props      map[string]string // locally set properties
	received   map[string]string // properties received with a stream
	shadowed   map[string]bool   // received properties that "zfs inherit" has overridden
	snapshots  []*snapshot       // oldest first
	bookmarks  []*bookmark
	origin     *snapshot
	encryption *keyState       // shared with datasets that inherit the key; nil if not encrypted
	partial    *partialReceive // state of an interrupted receive, or nil
	incomplete bool            // whether the dataset is only the remains of an incomplete first receive
	// last holds the metadata of the files as of the last moment at which they equaled the latest
	// snapshot.
	last state
	location
}

// location records where the contents of a file system are on disk.
type location struct {
	storeDir  string // directory with the snapshots and, while unmounted, the contents
	mountedAt string // current mount point; "" if unmounted
	occupied  bool   // whether unmounting fails, as if a file were open
}

// snapshot is a file system at a point in time.
type snapshot struct {
	dataset *dataset
	name    string // short name, without the file system's name
	identity
	props    map[string]string
	received map[string]string
	holds    map[string]int64 // creation time of each hold in Unix seconds, by tag
	deferred bool             // whether to destroy the snapshot once it has no holds or clones (zfs destroy -d)
	sending  int              // number of sends in progress
	state    state
}

// bookmark marks a snapshot's point in time as the base for an incremental stream.
type bookmark struct {
	dataset *dataset
	name    string
	identity
	referenced int64
}

func (s *snapshot) fullName() string { return s.dataset.name + "@" + s.name }
func (b *bookmark) fullName() string { return b.dataset.name + "#" + b.name }

func (z *ZFS) newGUIDAndCreationTime() identity {
	return identity{guid: z.nextSerial(), createtxg: z.txg, creation: unixNow()}
}

func (z *ZFS) newDataset(name string) *dataset {
	d := &dataset{name: name, identity: z.newGUIDAndCreationTime(), object: z.nextSerial(), props: make(map[string]string), received: make(map[string]string), shadowed: make(map[string]bool)}
	d.storeDir = z.storeDirFor(d)
	return d
}

func (d *dataset) findSnapshot(name string) *snapshot {
	at := slices.IndexFunc(d.snapshots, func(s *snapshot) bool { return s.name == name })
	if at < 0 {
		return nil
	}
	return d.snapshots[at]
}

func (d *dataset) findBookmark(name string) *bookmark {
	at := slices.IndexFunc(d.bookmarks, func(b *bookmark) bool { return b.name == name })
	if at < 0 {
		return nil
	}
	return d.bookmarks[at]
}

// latestSnapshot returns the most recent snapshot, or nil.
func (d *dataset) latestSnapshot() *snapshot {
	if len(d.snapshots) == 0 {
		return nil
	}
	return d.snapshots[len(d.snapshots)-1]
}

// entity is a file system, a snapshot or a bookmark. Exactly one field is set.
type entity struct {
	dataset  *dataset
	snap     *snapshot
	bookmark *bookmark
}

func (e entity) name() string {
	switch {
	case e.snap != nil:
		return e.snap.fullName()
	case e.bookmark != nil:
		return e.bookmark.fullName()
	}
	return e.dataset.name
}

func (e entity) kind() kinds {
	switch {
	case e.snap != nil:
		return snapshotKind
	case e.bookmark != nil:
		return bookmarkKind
	}
	return filesystem
}

func (e entity) identity() identity {
	switch {
	case e.snap != nil:
		return e.snap.identity
	case e.bookmark != nil:
		return e.bookmark.identity
	}
	return e.dataset.identity
}

// localProps returns the properties that are set on the entity itself.
func (e entity) localProps() map[string]string {
	switch {
	case e.snap != nil:
		return e.snap.props
	case e.bookmark != nil:
		return nil
	}
	return e.dataset.props
}

// fileSystem returns the file system that the entity is or belongs to.
func (e entity) fileSystem() *dataset {
	switch {
	case e.snap != nil:
		return e.snap.dataset
	case e.bookmark != nil:
		return e.bookmark.dataset
	}
	return e.dataset
}

// findEntity returns the file system, snapshot or bookmark with the given name.
func (z *ZFS) findEntity(name string) (entity, bool) {
	at := strings.IndexAny(name, "@#")
	if at < 0 {
		d := z.datasets[name]
		return entity{dataset: d}, d != nil
	}
	d := z.datasets[name[:at]]
	if d == nil {
		return entity{}, false
	}
	if name[at] == '@' {
		s := d.findSnapshot(name[at+1:])
		return entity{snap: s}, s != nil
	}
	b := d.findBookmark(name[at+1:])
	return entity{bookmark: b}, b != nil
}

// openEntity is like findEntity, but fails with the error message that zfs would print.
func (z *ZFS) openEntity(name string, want kinds) (entity, error) {
	if err := checkName(name, want); err != nil {
		return entity{}, addFailurePrefix("cannot open '"+name+"'", err)
	}
	if p := z.findImportedPool(name); p != nil && p.suspended {
		return entity{}, newToolError("cannot open '%s': %s", name, msgSuspended)
	}
	e, ok := z.findEntity(name)
	if set, _, isBookmark := strings.Cut(name, "#"); !ok && isBookmark && z.datasets[set] != nil {
		return entity{}, newToolError("cannot open '%s': no such pool or dataset", name)
	}
	if !ok {
		return entity{}, newToolError("cannot open '%s': %s", name, msgNoDataset)
	}
	if e.kind()&want == 0 {
		return entity{}, notSimulatedError("%s, which is a %s", name, e.kind())
	}
	return e, nil
}

const (
	msgNoDataset = "dataset does not exist"
	msgSuspended = "pool I/O is currently suspended"
)

func (z *ZFS) openDataset(name string) (*dataset, error) {
	e, err := z.openEntity(name, filesystem)
	return e.dataset, err
}

func (z *ZFS) openSnapshot(name string) (*snapshot, error) {
	e, err := z.openEntity(name, snapshotKind)
	return e.snap, err
}

// parentOf returns the parent file system, or nil for the root of a pool.
func (z *ZFS) parentOf(d *dataset) *dataset {
	at := strings.LastIndexByte(d.name, '/')
	if at < 0 {
		return nil
	}
	return z.datasets[d.name[:at]]
}

// subtree returns the named file system and all its descendants, sorted by name.
func (z *ZFS) subtree(name string) []*dataset {
	var all []*dataset
	for _, d := range z.datasets {
		if d.name == name || strings.HasPrefix(d.name, name+"/") {
			all = append(all, d)
		}
	}
	slices.SortFunc(all, func(a, b *dataset) int { return strings.Compare(a.name, b.name) })
	return all
}

// childrenOf returns the direct children of d.
func (z *ZFS) childrenOf(d *dataset) []*dataset {
	return slices.DeleteFunc(z.subtree(d.name), func(child *dataset) bool { return z.parentOf(child) != d })
}

// clonesOf returns the file systems that were cloned from s, oldest first.
func (z *ZFS) clonesOf(s *snapshot) []*dataset {
	clones := slices.DeleteFunc(slices.Collect(maps.Values(z.datasets)), func(d *dataset) bool { return d.origin != s })
	slices.SortFunc(clones, func(a, b *dataset) int { return cmp.Compare(a.object, b.object) })
	return clones
}

func (z *ZFS) findImportedPool(name string) *pool {
	end := strings.IndexAny(name, "/@#")
	if end < 0 {
		end = len(name)
	}
	p := z.pools[name[:end]]
	if p == nil || p.exported != nil {
		return nil
	}
	return p
}

func reversedCopy[T any](all []T) []T {
	all = slices.Clone(all)
	slices.Reverse(all)
	return all
}

// checkName rejects invalid names with the messages of zfs.
func checkName(name string, want kinds) error {
	at := strings.IndexAny(name, "@#")
	set := name
	if at >= 0 {
		set = name[:at]
	}
	for _, r := range name {
		if !strings.ContainsRune("/@#-_.: ", r) && (r > 'z' || r < '0' || r > '9' && r < 'A' || r > 'Z' && r < 'a') {
			return newToolError("invalid character '%c' in name", r)
		}
	}
	switch {
	case at >= 0 && want == filesystem && name[at] == '@':
		return newToolError("snapshot delimiter '@' is not expected here")
	case at >= 0 && want == filesystem:
		return notSimulatedError("the name %s for a file system", name)
	case at < 0 && want == snapshotKind:
		return newToolError("missing '@' delimiter in snapshot name")
	case strings.HasPrefix(set, "/"):
		return newToolError("leading slash in name")
	case strings.HasSuffix(set, "/"):
		return newToolError("trailing slash in name")
	case strings.Contains(set, "//"):
		return newToolError("empty component or misplaced '@' or '#' delimiter in name")
	case at >= 0 && (at == len(name)-1 || strings.ContainsAny(name[at+1:], "@#/")), name == "", len(name) > 255:
		return notSimulatedError("the name %q", name)
	}
	return nil
}

// addFailurePrefix prepends the failed action to err if err is a simulated zfs failure. It returns
// other errors unchanged.
func addFailurePrefix(what string, err error) error {
	if f, ok := errors.AsType[*failure](err); ok {
		return &failure{text: what + ": " + f.text, code: f.code}
	}
	return err
}
