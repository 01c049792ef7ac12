package consensus

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/fsm"
)

// raftFSM adapts the state machine to Raft. It outlives Raft instances: it skips already applied
// entries that a new instance replays, and rejects snapshots of an older state. Readers therefore
// never see the state go backwards.
type raftFSM struct {
	*fsm.Machine

	advanced signal
	// stalled is an optional callback that returns the error, if any, that keeps new log entries
	// from arriving.
	stalled func() error

	mu            sync.Mutex
	applied       uint64 // index of the newest entry that was applied or is known to contain no command
	command       uint64 // index of the newest applied entry that contained commands
	unsnapshotted uint64 // number of commands since the last snapshot started
}

// Apply implements raft.FSM.
func (m *raftFSM) Apply(log *raft.Log) any { return m.ApplyBatch([]*raft.Log{log})[0] }

// ApplyBatch implements raft.BatchingFSM. It wakes waiting readers once per batch. Readers cannot
// use Raft's own applied index, which advances when entries are dispatched rather than applied.
func (m *raftFSM) ApplyBatch(logs []*raft.Log) []any {
	results := make([]any, len(logs))
	applied, command := m.appliedIndexes()
	commands := uint64(0)
	for i, log := range logs {
		if log.Index <= applied {
			continue
		}
		if log.Type == raft.LogCommand {
			result := m.Machine.Apply(log.Index, log.Data)
			results[i], command = result, log.Index
			commands += max(1, uint64(len(result.Bundle)))
		}
		applied = log.Index
	}
	m.mu.Lock()
	m.unsnapshotted += commands
	m.mu.Unlock()
	m.advanceAppliedIndex(applied, command)
	return results
}

// Snapshot implements raft.FSM.
func (m *raftFSM) Snapshot() (raft.FSMSnapshot, error) {
	m.mu.Lock()
	m.unsnapshotted = 0
	m.mu.Unlock()
	return fsmSnapshot{m.Machine.Snapshot()}, nil
}

// Restore implements raft.FSM.
func (m *raftFSM) Restore(source io.ReadCloser) error {
	defer source.Close()
	// failpoint: restoring
	if err := m.Machine.Restore(bufio.NewReaderSize(source, 1<<20)); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	index := m.View().Index()
	m.advanceAppliedIndex(index, index)
	// failpoint: restored
	return nil
}

func (m *raftFSM) appliedIndexes() (applied, command uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.applied, m.command
}

// commandsSinceSnapshot returns the number of commands that a restart would replay.
func (m *raftFSM) commandsSinceSnapshot() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.unsnapshotted
}

// advanceAppliedIndex raises the applied log index and wakes waiting readers. The command parameter
// is the index of the newest applied entry with a command, or 0.
func (m *raftFSM) advanceAppliedIndex(applied, command uint64) {
	m.mu.Lock()
	m.applied, m.command = max(m.applied, applied), max(m.command, command)
	m.mu.Unlock()
	m.advanced.broadcast()
}

// waitApplied blocks until the entry at index has been applied.
func (m *raftFSM) waitApplied(ctx context.Context, index uint64) error {
	for {
		moved := m.advanced.wait()
		if applied, _ := m.appliedIndexes(); applied >= index {
			return nil
		}
		if m.stalled != nil {
			if err := m.stalled(); err != nil {
				return err
			}
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

type fsmSnapshot struct{ frozen *fsm.Snapshot }

// Persist implements raft.FSMSnapshot.
func (s fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	// failpoint: snapshot-begun
	if _, err := s.frozen.WriteTo(sink); err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	// failpoint: snapshot-written
	return nil
}

// Release implements raft.FSMSnapshot.
func (fsmSnapshot) Release() {}
