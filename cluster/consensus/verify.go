package consensus

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cairn-storage/cairn"
)

// verifyConsistency returns cairn.ErrCorrupt if the log, snapshots and term do not fit together.
// Raft would panic on an unreadable entry, and would silently start without a lost term or
// snapshot.
//
// A damaged snapshot is moved aside if an older snapshot and the log contain the same state.
func (s *stores) verifyConsistency(dir string, snapshots *raft.FileSnapshotStore, logger *slog.Logger) error {
	last, err := s.log.LastIndex()
	if err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	from, damaged, err := findIntactSnapshot(snapshots)
	if err != nil {
		return err
	}
	if err := s.verifyEntriesReadable(from+1, last); err != nil {
		if len(damaged) > 0 {
			return damagedSnapshotError(dir, damaged[0].ID)
		}
		return fmt.Errorf("%s: the log or the newest snapshot is damaged: %v: %w", dir, err, cairn.ErrCorrupt)
	}
	if len(damaged) > 0 && damaged[0].Index > max(last, from) {
		return damagedSnapshotError(dir, damaged[0].ID)
	}
	if err := s.verifyTermIsStored(dir, max(last, from)); err != nil {
		return err
	}
	if unread, _ := filepath.Glob(filepath.Join(dir, "snapshots", "*", "state.bin")); last == 0 && from == 0 && len(unread) > 0 {
		// Snapshot data exists that the store's List method omitted, so the snapshot's metadata
		// must be unreadable.
		return damagedSnapshotError(dir, filepath.Base(filepath.Dir(unread[0])))
	}
	for _, snapshot := range damaged {
		aside := filepath.Join(dir, "damaged-"+snapshot.ID)
		if err := os.Rename(filepath.Join(dir, "snapshots", snapshot.ID), aside); err != nil {
			return fmt.Errorf("raft snapshots: %w", err)
		}
		logger.Error("raft: a snapshot is damaged; the log replaces it; check the disk, then delete the snapshot", "path", aside)
	}
	return nil
}

func damagedSnapshotError(dir, id string) error {
	return fmt.Errorf("%s: is damaged, and the log cannot replace it: %w", filepath.Join(dir, "snapshots", id), cairn.ErrCorrupt)
}

// findIntactSnapshot returns the index of the newest snapshot with a valid checksum, or 0, and the
// damaged snapshots that are newer.
func findIntactSnapshot(snapshots *raft.FileSnapshotStore) (index uint64, damaged []*raft.SnapshotMeta, err error) {
	list, err := snapshots.List()
	if err != nil {
		return 0, nil, fmt.Errorf("raft snapshots: %w", err)
	}
	for _, snapshot := range list {
		_, state, err := snapshots.Open(snapshot.ID)
		if err == nil {
			return snapshot.Index, damaged, state.Close()
		}
		if errors.Is(err, os.ErrPermission) {
			return 0, nil, fmt.Errorf("raft snapshots: %w", err)
		}
		damaged = append(damaged, snapshot)
	}
	return 0, damaged, nil
}

// verifyEntriesReadable checks that the given range of log entries, which Raft replays at startup,
// is readable.
func (s *stores) verifyEntriesReadable(index, last uint64) (err error) {
	defer func() {
		if p := recover(); p != nil { // DecodeConfiguration panics on invalid data.
			err = fmt.Errorf("entry %d: %v", index, p)
		}
	}()
	for ; index <= last; index++ {
		var entry raft.Log
		switch err := s.log.GetLog(index, &entry); {
		case err != nil:
			return fmt.Errorf("entry %d: %w", index, err)
		case entry.Index != index || entry.Type > raft.LogConfiguration:
			return fmt.Errorf("entry %d: has index %d and type %d", index, entry.Index, entry.Type)
		case entry.Type == raft.LogConfiguration:
			raft.DecodeConfiguration(entry.Data)
		}
	}
	return nil
}

// verifyTermIsStored returns an error if the node has log entries but no stored term, because it
// could vote twice in one term. A log in the first release's format, without a journal, is accepted
// without a term.
func (s *stores) verifyTermIsStored(dir string, last uint64) error {
	term, err := s.stable.Get(keyTerm)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return fmt.Errorf("raft term: %w", err)
	}
	if len(term) != 8 && (last > 0 && s.log.HasJournal() || err == nil) {
		return fmt.Errorf("%s: is damaged: it has lost the current term: %w", filepath.Join(dir, voteFile), cairn.ErrCorrupt)
	}
	return nil
}
