// Package raftlog stores Raft's log. The entries live in a bbolt database, which flushes the disk
// twice per change. New entries therefore go to a small journal first, with one flush, and move to
// the database when the journal is full.
//
// The package does not interpret entries, and does not handle snapshots, terms or votes.
// cluster/DESIGN.md describes the format and crash recovery.
package raftlog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/hashicorp/raft"
)

// database is the part of the bbolt store that the log uses. Each change is atomic and durable.
type database interface {
	raft.LogStore
	raft.StableStore
	Close() error
}

// Log is a raft.LogStore. It consists of the database's entries followed by the journal's. The
// first entry is always in the database.
type Log struct {
	dir      string
	upgraded func() bool
	database database

	// writing serializes writes to the log. Readers do not take it, so they never wait for the
	// disk.
	writing sync.Mutex
	journal *journal // journal of new entries; nil if the log has format 1

	mu     sync.RWMutex
	recent []raft.Log // in-memory copy of the journal's entries
}

// FirstIndex implements raft.LogStore.
func (l *Log) FirstIndex() (uint64, error) { return l.database.FirstIndex() }

// LastIndex implements raft.LogStore.
func (l *Log) LastIndex() (uint64, error) {
	if recent := l.journalEntries(); len(recent) > 0 {
		return recent[len(recent)-1].Index, nil
	}
	return l.database.LastIndex()
}

// GetLog implements raft.LogStore.
func (l *Log) GetLog(index uint64, entry *raft.Log) error {
	if recent := l.journalEntries(); len(recent) > 0 && recent[0].Index <= index && index <= recent[len(recent)-1].Index {
		*entry = recent[index-recent[0].Index]
		return nil
	}
	return l.database.GetLog(index, entry)
}

// HasJournal reports whether the log has a journal file, as it does in on-disk format 2.
func (l *Log) HasJournal() bool {
	l.writing.Lock()
	defer l.writing.Unlock()
	return l.journal != nil
}

func (l *Log) journalEntries() []raft.Log {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.recent
}

// StoreLog implements raft.LogStore.
func (l *Log) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore. After an error, a restart finds either all of the entries or
// none.
func (l *Log) StoreLogs(entries []*raft.Log) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.journal == nil && l.upgraded() {
		if err := l.migrateToFormat2(); err != nil {
			return fmt.Errorf("raft log: change to format 2: %w", err)
		}
	}
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	if l.journal == nil || !areEntriesContiguous(last, entries) || !l.journal.hasSpaceFor(entries) {
		if err := l.flushJournal(); err != nil {
			return err
		}
		return l.blockJournalOnError(l.database.StoreLogs(entries))
	}
	if err := l.journal.appendRecord(entries); err != nil {
		return fmt.Errorf("raft journal: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, entry := range entries {
		l.recent = append(l.recent, *entry)
	}
	return nil
}

// blockJournalOnError marks the journal as full if err is not nil, and returns err. After a failed
// database write, the database's last entry is unknown. New entries must therefore bypass the
// journal until a database write succeeds.
func (l *Log) blockJournalOnError(err error) error {
	if err != nil && l.journal != nil {
		l.journal.markFull()
	}
	return err
}

// areEntriesContiguous reports whether the entries continue a non-empty log without a gap. The last
// parameter is the log's last index.
func areEntriesContiguous(last uint64, entries []*raft.Log) bool {
	for i, entry := range entries {
		if entry.Index != last+1+uint64(i) {
			return false
		}
	}
	return last > 0 && len(entries) > 0
}

// flushJournal moves the journal's entries to the database. It then stores a new seed, which
// atomically invalidates all journal records.
func (l *Log) flushJournal() error {
	if l.journal == nil {
		return nil
	}
	// Mark the journal as full until the flush succeeds. After an error it is unknown which
	// checksum seed is on disk, so no record may be appended.
	l.journal.markFull()
	if len(l.recent) > 0 {
		entries := make([]*raft.Log, len(l.recent))
		for i := range entries {
			entries[i] = &l.recent[i]
		}
		if err := l.database.StoreLogs(entries); err != nil {
			return err
		}
		// failpoint: journal-copied
	}
	seed := rand.Uint64()
	if err := l.database.SetUint64([]byte(seedKey), seed); err != nil {
		return err
	}
	l.journal.reset(seed)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recent = nil
	return nil
}

// deleteStep is the number of old entries deleted per transaction. An append then waits for one
// step instead of a whole compaction.
const deleteStep = 1024

// DeleteRange implements raft.LogStore. A range that includes the last entry is deleted atomically.
// Other ranges are deleted in steps, oldest first.
func (l *Log) DeleteRange(from, to uint64) error {
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	for ; to < last && from+deleteStep <= to; from += deleteStep {
		if err := l.deleteBatch(from, from+deleteStep-1); err != nil {
			return err
		}
	}
	return l.deleteBatch(from, to)
}

func (l *Log) deleteBatch(from, to uint64) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	last, err := l.database.LastIndex()
	if err != nil {
		return err
	}
	if to >= last || l.journal != nil && l.journal.isFull() {
		if err := l.flushJournal(); err != nil {
			return err
		}
	}
	return l.blockJournalOnError(l.database.DeleteRange(from, to))
}

// Close closes the files. It writes nothing, so every start uses the crash recovery path.
func (l *Log) Close() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.journal == nil {
		return l.database.Close()
	}
	return errors.Join(l.journal.file.Close(), l.database.Close())
}
