package consensus

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cairn-storage/cairn/cluster/guard"
	"github.com/cairn-storage/cairn/fsm"
)

// OfflineLog gives access to the Raft log of a node whose server is not running.
type OfflineLog struct {
	Last guard.Point // index and term of the newest entry

	stores  *stores
	machine *fsm.Machine
	servers raft.Configuration
}

// OpenOffline opens a node's stores and replays all entries, committed or not. It returns
// cairn.ErrInUse while the node's server runs.
func OpenOffline(dir string, logger *slog.Logger) (_ *OfflineLog, err error) {
	s := &OfflineLog{machine: fsm.New()}
	if s.stores, err = openStores(&Config{Dir: dir, Machine: s.machine, Logger: logger}, make(chan struct{})); err != nil {
		return nil, err
	}
	if err := errors.Join(s.restoreSnapshot(), s.replayLog()); err != nil {
		return nil, errors.Join(fmt.Errorf("raft: %w", err), s.Close())
	}
	return s, nil
}

func (s *OfflineLog) restoreSnapshot() error {
	snapshots, err := s.stores.snapshots.List()
	if err != nil || len(snapshots) == 0 {
		return err
	}
	newest, source, err := s.stores.snapshots.Open(snapshots[0].ID)
	if err != nil {
		return err
	}
	s.Last, s.servers = guard.Point{Index: newest.Index, Term: newest.Term}, newest.Configuration
	return errors.Join(s.machine.Restore(source), source.Close())
}

func (s *OfflineLog) replayLog() error {
	last, err := s.stores.logs.LastIndex()
	if err != nil {
		return err
	}
	for index := s.Last.Index + 1; index <= last; index++ {
		var entry raft.Log
		if err := s.stores.logs.GetLog(index, &entry); err != nil {
			return fmt.Errorf("log entry %d: %w", index, err)
		}
		s.Last = guard.Point{Index: index, Term: entry.Term}
		switch entry.Type {
		case raft.LogCommand:
			s.machine.Apply(index, entry.Data)
		case raft.LogConfiguration:
			s.servers = raft.DecodeConfiguration(entry.Data)
		}
	}
	return nil
}

// View returns the state after all entries in the log.
func (s *OfflineLog) View() *fsm.View { return s.machine.View() }

// Servers returns the newest configuration in the log.
func (s *OfflineLog) Servers() []raft.Server { return s.servers.Servers }

// termGap exceeds the number of terms that other nodes can have started since this node last heard
// from them. Skipping that many terms prevents two leaders in one term.
const termGap = 1000

// ForceConfiguration atomically appends a new configuration and commands, as a leader of a later
// term would. If this node is the only voter, it becomes leader on startup and commits them along
// with all earlier entries.
func (s *OfflineLog) ForceConfiguration(servers []raft.Server, commands ...[]byte) error {
	term, err := s.stores.vote.GetUint64(keyTerm)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) { // A new log has no term yet.
		return fmt.Errorf("raft term: %w", err)
	}
	term = max(term, s.Last.Term) + termGap
	if err := s.stores.vote.SetUint64(keyTerm, term); err != nil {
		return fmt.Errorf("raft term: %w", err)
	}
	entries := []*raft.Log{{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(raft.Configuration{Servers: servers})}}
	for _, command := range commands {
		entries = append(entries, &raft.Log{Type: raft.LogCommand, Data: command})
	}
	for i, entry := range entries {
		entry.Index, entry.Term = s.Last.Index+1+uint64(i), term
	}
	logs := &guard.Contiguous{LogStore: s.stores.logs, Snapshots: s.stores.snapshots}
	if err := logs.StoreLogs(entries); err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	return nil
}

// Close closes the stores.
func (s *OfflineLog) Close() error { return s.stores.close() }
