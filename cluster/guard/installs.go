package guard

import (
	"fmt"
	"sync"

	"github.com/hashicorp/raft"
)

// installLimit is the number of consecutive installs of one snapshot that indicates a fault. Two
// can result from a lost response.
const installLimit = 3

// Point identifies a log entry, such as the last one that a snapshot covers.
type Point struct{ Index, Term uint64 }

// Installs detects snapshot install loops. It counts how often the same snapshot is stored with no
// log append in between. A node never takes two snapshots at one index, so repeats come from a
// leader.
type Installs struct {
	raft.SnapshotStore
	loops chan Point

	mu     sync.Mutex
	last   Point
	count  int
	newest Point
}

// NewInstalls wraps a snapshot store to detect install loops.
func NewInstalls(store raft.SnapshotStore) (*Installs, error) {
	s := &Installs{SnapshotStore: store, loops: make(chan Point, 1)}
	snapshots, err := store.List() // List returns the newest snapshot first.
	if err != nil {
		return nil, fmt.Errorf("snapshots: %w", err)
	}
	if len(snapshots) > 0 {
		s.newest = Point{snapshots[0].Index, snapshots[0].Term}
	}
	return s, nil
}

// Newest returns the position of the newest complete snapshot, or the zero Point if there is none.
func (s *Installs) Newest() Point {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.newest
}

// Loops returns a channel that signals a snapshot install loop. It receives the snapshot's index
// and term on every third consecutive install of the same snapshot.
func (s *Installs) Loops() <-chan Point { return s.loops }

// Watch wraps log so that each append resets the install counter.
func (s *Installs) Watch(log raft.LogStore) raft.LogStore { return &appendWatcher{log, s} }

type appendWatcher struct {
	raft.LogStore
	installs *Installs
}

// StoreLog implements raft.LogStore.
func (p *appendWatcher) StoreLog(log *raft.Log) error { return p.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore.
func (p *appendWatcher) StoreLogs(logs []*raft.Log) error {
	p.installs.mu.Lock()
	p.installs.last, p.installs.count = Point{}, 0
	p.installs.mu.Unlock()
	return p.LogStore.StoreLogs(logs)
}

// Create implements raft.SnapshotStore.
func (s *Installs) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, transport raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, transport)
	if err != nil {
		return nil, err
	}
	return &countingSink{sink, s, Point{index, term}}, nil
}

// countingSink counts a snapshot install when it completes.
type countingSink struct {
	raft.SnapshotSink
	installs *Installs
	snapshot Point
}

// Close implements raft.SnapshotSink.
func (i *countingSink) Close() error {
	if err := i.SnapshotSink.Close(); err != nil {
		return err
	}
	i.installs.countSnapshotInstall(i.snapshot)
	return nil
}

func (s *Installs) countSnapshotInstall(snapshot Point) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if snapshot.Index > s.newest.Index {
		s.newest = snapshot
	}
	if snapshot != s.last {
		s.last, s.count = snapshot, 0
	}
	if s.count++; s.count%installLimit != 0 {
		return
	}
	select {
	case s.loops <- snapshot:
	default: // A loop notification is already pending.
	}
}

// Contradicts reports whether the log has an entry at the snapshot's index with a different term.
// In that case every entry is either covered by the snapshot or was never committed, so the whole
// log must be deleted. Raft's InstallSnapshot should have done that.
func (s *Installs) Contradicts(snapshot Point, log raft.LogStore) (bool, error) {
	var entry raft.Log
	switch err := log.GetLog(snapshot.Index, &entry); err {
	case nil:
		return entry.Term != snapshot.Term, nil
	case raft.ErrLogNotFound:
		return false, nil
	default:
		return false, err
	}
}
