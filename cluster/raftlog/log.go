// Package raftlog stores Raft's log. The entries are in a bbolt database, which flushes the disk twice for each change. So new entries go to a
// small journal first, with one flush, and move to the database when that is full.
//
// It does not know what entries mean, nor snapshots, terms or votes. cluster/DESIGN.md has the format and what each crash leaves.
package raftlog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/hashicorp/raft"
)

// database is what the log needs of bbolt. Each change is atomic and durable.
type database interface {
	raft.LogStore
	raft.StableStore
	Close() error
}

// Log is a raft.LogStore. Its entries are those of the database, followed by those of the journal. The first one is always in the database.
type Log struct {
	dir      string
	upgraded func() bool
	database database

	writing sync.Mutex // held for each change; readers do not wait for the disk
	journal *journal   // nil in format 1

	mu     sync.RWMutex
	recent []raft.Log // the entries of the journal
}

// FirstIndex implements raft.LogStore.
func (l *Log) FirstIndex() (uint64, error) { return l.database.FirstIndex() }

// LastIndex implements raft.LogStore.
func (l *Log) LastIndex() (uint64, error) {
	if recent := l.journaled(); len(recent) > 0 {
		return recent[len(recent)-1].Index, nil
	}
	return l.database.LastIndex()
}

// GetLog implements raft.LogStore.
func (l *Log) GetLog(index uint64, entry *raft.Log) error {
	if recent := l.journaled(); len(recent) > 0 && recent[0].Index <= index && index <= recent[len(recent)-1].Index {
		*entry = recent[index-recent[0].Index]
		return nil
	}
	return l.database.GetLog(index, entry)
}

// HasJournal reports whether the log has format 2.
func (l *Log) HasJournal() bool {
	l.writing.Lock()
	defer l.writing.Unlock()
	return l.journal != nil
}

func (l *Log) journaled() []raft.Log {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.recent
}

// StoreLog implements raft.LogStore.
func (l *Log) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore. After an error a restart may find all of the entries, or none.
func (l *Log) StoreLogs(entries []*raft.Log) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.journal == nil && l.upgraded() {
		if err := l.migrate(); err != nil {
			return fmt.Errorf("raft log: change to format 2: %w", err)
		}
	}
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	if l.journal == nil || !continues(last, entries) || !l.journal.fits(entries) {
		if err := l.emptyJournal(); err != nil {
			return err
		}
		return l.sealOnError(l.database.StoreLogs(entries))
	}
	if err := l.journal.append(entries); err != nil {
		return fmt.Errorf("raft journal: %w", err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, entry := range entries {
		l.recent = append(l.recent, *entry)
	}
	return nil
}

// sealOnError keeps the journal from building on a database whose last entry on disk is not known. Its next commit settles that.
func (l *Log) sealOnError(err error) error {
	if err != nil && l.journal != nil {
		l.journal.seal()
	}
	return err
}

// continues reports whether the entries follow the last one of a log that is not empty.
func continues(last uint64, entries []*raft.Log) bool {
	for i, entry := range entries {
		if entry.Index != last+1+uint64(i) {
			return false
		}
	}
	return last > 0 && len(entries) > 0
}

// emptyJournal moves the journal's entries to the database. A new seed then makes all of its records invalid at once.
func (l *Log) emptyJournal() error {
	if l.journal == nil {
		return nil
	}
	l.journal.seal() // after an error it is not known which seed the disk has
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

// deleteStep is how many old entries are deleted at a time. New entries wait for one step, and not for all that a snapshot has made needless.
const deleteStep = 1024

// DeleteRange implements raft.LogStore. A range that includes the last entry is deleted atomically, any other from its beginning on.
func (l *Log) DeleteRange(from, to uint64) error {
	last, err := l.LastIndex()
	if err != nil {
		return err
	}
	for ; to < last && from+deleteStep <= to; from += deleteStep {
		if err := l.delete(from, from+deleteStep-1); err != nil {
			return err
		}
	}
	return l.delete(from, to)
}

func (l *Log) delete(from, to uint64) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	last, err := l.database.LastIndex()
	if err != nil {
		return err
	}
	if to >= last || l.journal != nil && l.journal.sealed() {
		if err := l.emptyJournal(); err != nil {
			return err
		}
	}
	return l.sealOnError(l.database.DeleteRange(from, to))
}

// Close closes the files. It writes nothing, so every start takes the same path as one after a crash.
func (l *Log) Close() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.journal == nil {
		return l.database.Close()
	}
	return errors.Join(l.journal.file.Close(), l.database.Close())
}
