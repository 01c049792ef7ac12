package consensus

import (
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// faultLifetime is how long the node keeps reporting a failed write if no other write follows.
	// It exceeds the 11 s within which a leader resends rejected entries, after its commit timeout.
	faultLifetime = 30 * time.Second
	// abstainFor is how long a node stays out of elections after a failed write, in heartbeat
	// timeouts. This lets a node with a working disk win.
	abstainFor = 5
	// hangsAfter is how long a write may take before it counts as failed, in units of
	// Timing.DiskLimit. It is long, because the node then loses its shares.
	hangsAfter = 20
)

var errLogHangs = errors.New("a write hangs")

// diskFault holds the outcome of the latest write of log entries or of a snapshot from the leader.
type diskFault struct {
	changed func() // called when a write has failed

	mu  sync.Mutex
	err error
	at  time.Time
}

// recordWriteOutcome stores the outcome of a write and returns err unchanged.
func (f *diskFault) recordWriteOutcome(err error) error {
	f.mu.Lock()
	f.err, f.at = err, time.Now()
	f.mu.Unlock()
	if err != nil && f.changed != nil {
		f.changed()
	}
	return err
}

// recentError returns the error of the latest write if that write failed within the given age.
func (f *diskFault) recentError(age time.Duration) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil || time.Since(f.at) > age {
		return nil
	}
	return f.err
}

// LogError returns the error that prevents this node from writing its log, or nil. The node's state
// does not advance while the error lasts.
func (e *Engine) LogError() error {
	if e.DiskWaiting() > hangsAfter*e.config.Timing.DiskLimit {
		return errLogHangs
	}
	return e.stores.fault.recentError(faultLifetime + 2*e.config.Timing.Commit)
}

// faultRecordingLog records the outcome of each append. On a full disk it releases reserved space.
type faultRecordingLog struct {
	raft.LogStore
	fault   *diskFault
	reserve *spaceReserve
}

// StoreLog implements raft.LogStore.
func (l faultRecordingLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (l faultRecordingLog) StoreLogs(entries []*raft.Log) error {
	return l.fault.recordWriteOutcome(l.reserve.retryOnFullDisk(func() error { return l.LogStore.StoreLogs(entries) }))
}

// DeleteRange implements raft.LogStore. On a full disk it releases reserved space, because bbolt
// needs new pages even to delete entries.
func (l faultRecordingLog) DeleteRange(from, to uint64) error {
	return l.reserve.retryOnFullDisk(func() error { return l.LogStore.DeleteRange(from, to) })
}

// faultRecordingSnapshots is a snapshot store that records whether writing a snapshot from the
// leader failed. It recognizes such a snapshot by an index beyond the local log. Failures of the
// node's own snapshots are ignored, because the node can still follow the leader.
type faultRecordingSnapshots struct {
	raft.SnapshotStore
	log   raft.LogStore
	fault *diskFault
}

// Create implements raft.SnapshotStore.
func (s faultRecordingSnapshots) Create(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, transport raft.Transport) (raft.SnapshotSink, error) {
	last, err := s.log.LastIndex()
	if err != nil {
		return nil, err
	}
	sink, err := s.SnapshotStore.Create(version, index, term, servers, serversIndex, transport)
	switch {
	case index <= last:
		return sink, err
	case err != nil:
		return nil, s.fault.recordWriteOutcome(err)
	}
	return faultRecordingSink{sink, s.fault}, nil
}

type faultRecordingSink struct {
	raft.SnapshotSink
	fault *diskFault
}

// Write implements io.Writer.
func (s faultRecordingSink) Write(data []byte) (int, error) {
	n, err := s.SnapshotSink.Write(data)
	if err != nil {
		return n, s.fault.recordWriteOutcome(err)
	}
	return n, nil
}

// Close implements io.Closer.
func (s faultRecordingSink) Close() error { return s.fault.recordWriteOutcome(s.SnapshotSink.Close()) }
