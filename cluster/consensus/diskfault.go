package consensus

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// faultLifetime is how long a failed write counts if no other follows. A leader repeats what a
	// follower has rejected at least every 11 s.
	faultLifetime = 30 * time.Second
	// abstainFor is for how many heartbeat timeouts after a failed write a node does not stand for
	// election, so that a node with a working disk wins.
	abstainFor = 5
)

// diskFault is the outcome of the latest write of entries, or of a snapshot from the leader.
type diskFault struct {
	changed func() // called when a write has failed

	mu  sync.Mutex
	err error
	at  time.Time
}

// note records the outcome of a write, and returns it.
func (f *diskFault) note(err error) error {
	f.mu.Lock()
	f.err, f.at = err, time.Now()
	f.mu.Unlock()
	if err != nil && f.changed != nil {
		f.changed()
	}
	return err
}

// within returns the error of the latest write if that failed no longer ago than age.
func (f *diskFault) within(age time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil || time.Since(f.at) > age {
		return nil
	}
	return f.err
}

// LogError returns why this node cannot write its log, or nil. Its state stands still meanwhile.
func (e *Engine) LogError() error { return e.stores.fault.within(faultLifetime) }

// notedLog records the outcome of each append. On a full disk it uses the reserve.
type notedLog struct {
	raft.LogStore
	fault   *diskFault
	reserve *reserve
}

// StoreLog implements raft.LogStore.
func (l notedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (l notedLog) StoreLogs(entries []*raft.Log) error {
	return l.fault.note(l.reserve.use(func() error { return l.LogStore.StoreLogs(entries) }))
}

// DeleteRange implements raft.LogStore. bbolt needs new pages to delete old ones.
func (l notedLog) DeleteRange(from, to uint64) error {
	return l.reserve.use(func() error { return l.LogStore.DeleteRange(from, to) })
}

// notedSnapshots records the outcome of storing a snapshot that is ahead of the log. The failure of the
// node's own snapshot does not keep it from following the leader.
type notedSnapshots struct {
	raft.SnapshotStore
	log   raft.LogStore
	fault *diskFault
}

// Create implements raft.SnapshotStore.
func (s notedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, transport raft.Transport) (raft.SnapshotSink, error) {
	last, err := s.log.LastIndex()
	if err != nil {
		return nil, err
	}
	sink, err := s.SnapshotStore.Create(version, index, term, servers, serversIndex, transport)
	switch {
	case index <= last:
		return sink, err
	case err != nil:
		return nil, s.fault.note(err)
	}
	return notedSink{sink, s.fault}, nil
}

type notedSink struct {
	raft.SnapshotSink
	fault *diskFault
}

// Write implements io.Writer.
func (s notedSink) Write(data []byte) (int, error) {
	n, err := s.SnapshotSink.Write(data)
	if err != nil {
		return n, s.fault.note(err)
	}
	return n, nil
}

// Close implements io.Closer.
func (s notedSink) Close() error { return s.fault.note(s.SnapshotSink.Close()) }
