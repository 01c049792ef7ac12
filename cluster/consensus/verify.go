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

// verify checks that the stores fit together, because Raft panics on an entry that it cannot read and
// silently starts without a term or a snapshot that is lost. It returns cairn.ErrCorrupt.
//
// A damaged snapshot is moved aside if an older one and the log contain the same state.
func (s *stores) verify(dir string, snapshots *raft.FileSnapshotStore, logger *slog.Logger) error {
	last, err := s.log.LastIndex()
	if err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	from, damaged, err := newestIntact(snapshots)
	if err != nil {
		return err
	}
	if err := s.verifyEntries(from+1, last); err != nil {
		if len(damaged) > 0 {
			return damagedSnapshot(dir, damaged[0].ID)
		}
		return fmt.Errorf("%s: the log or the newest snapshot is damaged: %v: %w", dir, err, cairn.ErrCorrupt)
	}
	if len(damaged) > 0 && damaged[0].Index > max(last, from) {
		return damagedSnapshot(dir, damaged[0].ID)
	}
	if err := s.verifyTerm(dir, max(last, from)); err != nil {
		return err
	}
	if unread, _ := filepath.Glob(filepath.Join(dir, "snapshots", "*", "state.bin")); last == 0 && from == 0 && len(unread) > 0 {
		return damagedSnapshot(dir, filepath.Base(filepath.Dir(unread[0]))) // Raft skips one whose metadata it cannot read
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

func damagedSnapshot(dir, id string) error {
	return fmt.Errorf("%s: is damaged, and the log cannot replace it: %w", filepath.Join(dir, "snapshots", id), cairn.ErrCorrupt)
}

// newestIntact returns the index of the newest snapshot whose checksum is right, or 0, and the newer ones.
func newestIntact(snapshots *raft.FileSnapshotStore) (index uint64, damaged []*raft.SnapshotMeta, err error) {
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

// verifyEntries reads the entries that a start replays.
func (s *stores) verifyEntries(index, last uint64) (err error) {
	defer func() {
		if p := recover(); p != nil { // of DecodeConfiguration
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

// verifyTerm rejects a node that has entries but no term: it could vote twice in one term. A log of
// format 1 is accepted without one, as the first release did.
func (s *stores) verifyTerm(dir string, last uint64) error {
	term, err := s.stable.Get(keyTerm)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return fmt.Errorf("raft term: %w", err)
	}
	if len(term) != 8 && (last > 0 && s.log.HasJournal() || err == nil) {
		return fmt.Errorf("%s: is damaged: it has lost the current term: %w", filepath.Join(dir, voteFile), cairn.ErrCorrupt)
	}
	return nil
}
