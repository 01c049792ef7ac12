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

// Stopped is the log of a node whose server does not run.
type Stopped struct {
	Last guard.Point // the newest entry

	stores  *stores
	machine *fsm.Machine
	servers raft.Configuration
}

// OpenStopped reads everything that the node has, committed or not. While its server runs it is cairn.ErrInUse.
func OpenStopped(dir string, logger *slog.Logger) (_ *Stopped, err error) {
	s := &Stopped{machine: fsm.New()}
	if s.stores, err = openStores(&Config{Dir: dir, Machine: s.machine, Logger: logger}, make(chan struct{})); err != nil {
		return nil, err
	}
	if err := errors.Join(s.restore(), s.replay()); err != nil {
		return nil, errors.Join(fmt.Errorf("raft: %w", err), s.Close())
	}
	return s, nil
}

func (s *Stopped) restore() error {
	kept, err := s.stores.snapshots.List()
	if err != nil || len(kept) == 0 {
		return err
	}
	newest, source, err := s.stores.snapshots.Open(kept[0].ID)
	if err != nil {
		return err
	}
	s.Last, s.servers = guard.Point{Index: newest.Index, Term: newest.Term}, newest.Configuration
	return errors.Join(s.machine.Restore(source), source.Close())
}

func (s *Stopped) replay() error {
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

// View is the state with everything that the log has.
func (s *Stopped) View() *fsm.View { return s.machine.View() }

// Servers is the newest configuration in the log.
func (s *Stopped) Servers() []raft.Server { return s.servers.Servers }

// unheard is more terms than there can have been among others since this node heard of them last. No two leaders may have one term.
const unheard = 1000

// GoOn appends what a leader of a later term would write: another configuration, and commands. A node that is its only voter leads when it is started,
// and commits them with all that is before. The entries are written in one step.
func (s *Stopped) GoOn(servers []raft.Server, commands ...[]byte) error {
	term, err := s.stores.vote.GetUint64(keyTerm)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) { // a new log has none
		return fmt.Errorf("raft term: %w", err)
	}
	term = max(term, s.Last.Term) + unheard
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

// Close closes the files.
func (s *Stopped) Close() error { return s.stores.close() }
