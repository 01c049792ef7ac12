package guard

import (
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// Suffix ensures that a truncated log suffix is replaced. A follower first deletes the entries that
// conflict with the leader's, then writes the leader's. If that write fails, Raft still assumes
// that the deleted entries exist and rejects everything that the leader sends. Suffix therefore
// retries the write until it succeeds.
type Suffix struct {
	raft.LogStore
	Persistence
	truncated atomic.Bool // the end of the log was truncated, and no new entries have been written since
}

// DeleteRange implements raft.LogStore. It records only deletions at the end of the log. Compaction
// deletes from the start, in another goroutine.
func (s *Suffix) DeleteRange(from, to uint64) error {
	last, err := s.LastIndex()
	if err == nil {
		err = s.LogStore.DeleteRange(from, to)
	}
	if err == nil && to >= last {
		s.truncated.Store(true)
	}
	return err
}

// StoreLog implements raft.LogStore.
func (s *Suffix) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore.
func (s *Suffix) StoreLogs(logs []*raft.Log) error {
	write := func() error { return s.LogStore.StoreLogs(logs) }
	if !s.truncated.Load() {
		return write()
	}
	err := s.retryWrite("the replacement for the end of its log", write)
	if err == nil {
		s.truncated.Store(false)
	}
	return err
}
