package dir

import (
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/internal/watch"
	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	// maxHistory is the number of recent snapshots whose changes a journal keeps. Changes of more
	// than maxJournalEntries entries count as changes of the whole tree.
	maxHistory        = 16
	maxJournalEntries = 100_000
)

// journal knows where a share's live data and its recent snapshots may differ from each other. It
// is only an optimization, and only in memory: without it, whole trees are compared. A nil scope
// stands for the whole tree.
type journal struct {
	mu      sync.Mutex
	history []historyEntry // oldest first; includes deleted snapshots
	// spares holds the snapshot that each spare equals, or "" if that is unknown.
	spares [maxSpares]cairn.SnapshotID

	live *watch.Tree
	// The live data differs from the snapshot liveBase only within sinceBase. liveBase is "" if no
	// such snapshot is known. resets counts how often sinceBase was emptied.
	liveBase  cairn.SnapshotID
	sinceBase *tree.Scope
	resets    int
	// untaken holds the changes that the snapshot in progress has not applied yet.
	untaken *tree.Scope
	// overwritten is a file that another program changed although a snapshot shares it, or "".
	overwritten string
}

// historyEntry records that a snapshot differs from its parent only within changes.
type historyEntry struct {
	snap, parent cairn.SnapshotID
	changes      *tree.Scope
}

// journals holds the journals of a pool's shares.
type journals struct {
	watcher watch.Watcher
	mu      sync.Mutex
	all     map[cairn.ReplicaID]*journal
}

// of returns a replica's journal, which it creates if necessary.
func (js *journals) of(id cairn.ReplicaID) *journal {
	js.mu.Lock()
	defer js.mu.Unlock()
	if js.all == nil {
		js.all = make(map[cairn.ReplicaID]*journal)
	}
	if js.all[id] == nil {
		js.all[id] = &journal{live: js.watcher.NewTree()}
	}
	return js.all[id]
}

// remove discards a replica's journal.
func (js *journals) remove(id cairn.ReplicaID) {
	js.of(id).stopWatching()
	js.mu.Lock()
	defer js.mu.Unlock()
	delete(js.all, id)
}

// stopWatching forgets what is known about the live data, which is about to be replaced.
func (j *journal) stopWatching() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.live.Close()
	j.resetLocked("", nil)
}

func (j *journal) resetLocked(base cairn.SnapshotID, since *tree.Scope) {
	j.liveBase, j.sinceBase = base, since
	j.resets++
}

// add records a new snapshot. An older snapshot of the same name had other contents.
func (j *journal) add(entry historyEntry) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if entry.changes.HasMoreThan(maxJournalEntries) {
		entry.changes = nil
	}
	j.history = slices.DeleteFunc(j.history, func(e historyEntry) bool { return e.snap == entry.snap || e.parent == entry.snap })
	j.history = append(slices.Delete(j.history, 0, max(0, len(j.history)+1-maxHistory)), entry)
	if j.liveBase == entry.snap {
		j.resetLocked("", nil)
	}
}

// has reports whether the history includes the snapshot.
func (j *journal) has(snap cairn.SnapshotID) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.ContainsFunc(j.history, func(e historyEntry) bool { return e.snap == snap })
}

// between returns the part in which two snapshots may differ.
func (j *journal) between(a, b cairn.SnapshotID) *tree.Scope {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.betweenLocked(a, b)
}

// betweenLocked follows both snapshots' parents, newest first, until they meet.
func (j *journal) betweenLocked(a, b cairn.SnapshotID) *tree.Scope {
	scope := &tree.Scope{}
	for _, e := range slices.Backward(j.history) {
		if e.snap == b {
			a, b = b, a
		}
		if a != b && e.snap == a {
			scope, a = scope.Merge(e.changes), e.parent
		}
	}
	if a != b || a == "" {
		return nil
	}
	return scope
}

// sinceLocked returns the part in which the live data may have differed from a snapshot at the last
// poll.
func (j *journal) sinceLocked(snap cairn.SnapshotID) *tree.Scope {
	return j.betweenLocked(snap, j.liveBase).Merge(j.sinceBase)
}

// recordLocked adds polled changes to the journal.
func (j *journal) recordLocked(changes *tree.Scope) {
	for _, scope := range []**tree.Scope{&j.sinceBase, &j.untaken} {
		if *scope = (*scope).Merge(changes); (*scope).HasMoreThan(maxJournalEntries) {
			*scope = nil
		}
	}
}

// hasSpareNear reports whether it is known where some spare differs from the snapshot.
func (j *journal) hasSpareNear(snap cairn.SnapshotID) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.ContainsFunc(j.spares[:], func(was cairn.SnapshotID) bool { return j.betweenLocked(was, snap) != nil })
}

// swapSpare sets the snapshot that a spare equals, and returns the previous one.
func (j *journal) swapSpare(slot int, snap cairn.SnapshotID) (previous cairn.SnapshotID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	previous, j.spares[slot] = j.spares[slot], snap
	return previous
}
