package dir

import (
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// fileVersion identifies a file and the version of its contents. The kernel updates ctime on every
// write, and clients cannot set it.
type fileVersion struct {
	file  tree.ID
	ctime unix.Timespec
	size  int64
}

const (
	// maxIndexes is the number of snapshots per replica that have an index. An index holds at most
	// maxIndexedFiles files, with paths of at most maxIndexedPathLen bytes.
	maxIndexes        = 3
	maxIndexedFiles   = 200_000
	maxIndexedPathLen = 4096
)

// newStableFileVersionFunc returns a function that returns a file's version and whether that
// version is reliable. It is reliable if the file last changed at least one clock tick before the
// given time. Files written just before a snapshot are therefore never indexed.
func newStableFileVersionFunc(by time.Time) func(*tree.Node) (fileVersion, bool) {
	by = by.Add(-tree.ClockTick)
	return func(n *tree.Node) (fileVersion, bool) {
		return fileVersion{tree.IDOf(&n.Stat), n.Stat.Ctim, n.Stat.Size}, time.Unix(n.Stat.Ctim.Unix()).Before(by)
	}
}

// index records the versions of a replica's files at the time of a snapshot. It is only an
// optimization: without it, file contents are compared.
type index struct {
	snap       cairn.SnapshotID
	files      map[string]fileVersion
	isComplete bool // false if files were omitted because they were written just before the snapshot
	hasChanged bool // A comparison has found that a volume differs from the snapshot.
}

// lookUpFileVersion returns the recorded version of a file, and whether the index has it.
func (x index) lookUpFileVersion(n *tree.Node) (fileVersion, bool) {
	if len(x.files) == 0 || n.PathLength() > maxIndexedPathLen {
		return fileVersion{}, false
	}
	version, known := x.files[n.Path()]
	return version, known
}

// indexes holds the indexes of the newest snapshots that this process has taken.
type indexes struct {
	mu  sync.Mutex
	all map[cairn.ReplicaID][]index
}

// buildFileVersionIndex indexes a data directory that is not being written to. Files beyond the
// limits of an index are omitted.
func (o *op) buildFileVersionIndex(snap cairn.SnapshotID, data string) (index, error) {
	x, versionOf := index{snap: snap, files: make(map[string]fileVersion), isComplete: true}, newStableFileVersionFunc(time.Now())
	top, err := o.openTree(data)
	if err != nil {
		return x, err
	}
	defer top.Release()
	err = tree.Walk(o.ctx, top, tree.Each(func(n *tree.Node) error {
		if !tree.IsFile(&n.Stat) || len(x.files) >= maxIndexedFiles || n.PathLength() > maxIndexedPathLen {
			return nil
		}
		version, known := versionOf(n)
		if x.isComplete = x.isComplete && known; known {
			x.files[n.Path()] = version
		}
		return nil
	}))
	return x, err
}

// putIndex stores the index of a snapshot, replacing any earlier one, and evicts the oldest
// indexes.
func (i *indexes) putIndex(id cairn.ReplicaID, x index) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.all == nil {
		i.all = make(map[cairn.ReplicaID][]index)
	}
	list := slices.DeleteFunc(slices.Clone(i.all[id]), func(old index) bool { return old.snap == x.snap })
	list = append(list, x)
	i.all[id] = list[max(0, len(list)-maxIndexes):]
}

// getIndex returns the index of a snapshot, or an empty index if there is none.
func (i *indexes) getIndex(id cairn.ReplicaID, snap cairn.SnapshotID) index {
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, x := range i.all[id] {
		if x.snap == snap {
			return x
		}
	}
	return index{}
}

func (i *indexes) removeIndexes(id cairn.ReplicaID) {
	i.mu.Lock()
	defer i.mu.Unlock()
	delete(i.all, id)
}
