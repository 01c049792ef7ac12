package consensus

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cairn-storage/cairn/cluster/guard"
	"github.com/cairn-storage/cairn/cluster/raftlog"
)

// voteFile stores the term and vote. It is opened first, and its file lock protects the whole
// directory.
const voteFile = "vote.db"

// snapshotsKept is the number of snapshots on disk, so that a valid one remains while the next is
// written.
const snapshotsKept = 2

// logCacheSize is the number of decoded entries cached for followers that lag slightly.
const logCacheSize = 2 * maxAppendEntries

// stores holds the engine's durable state. It outlives a Raft instance that is restarted in place.
type stores struct {
	log       *raftlog.Log
	stable    *raftboltdb.BoltStore
	logs      raft.LogStore // Raft log, wrapped in the workarounds of package guard
	vote      *guard.VoteStore
	snapshots *guard.Installs
	disk      *guard.Disk
	fault     *diskFault
}

// openStores opens or creates the stores. Writes whose failure Raft cannot handle are retried until
// stopped is closed.
func openStores(c *Config, stopped <-chan struct{}) (s *stores, err error) {
	spare := newSpaceReserve(c.Dir, c.Logger)
	err = spare.retryOnFullDisk(func() error {
		s, err = openStoreFiles(c, spare, stopped)
		return err
	})
	return s, err
}

func openStoreFiles(c *Config, spare *spaceReserve, stopped <-chan struct{}) (_ *stores, err error) {
	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("raft: %w", err)
	}
	s := &stores{disk: guard.NewDisk(), fault: &diskFault{}}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.close())
		}
	}()
	// The term and vote have their own file, because Raft panics if it cannot write a term. This
	// file reuses its few pages and does not grow, so it stays writable when the log has filled the
	// disk.
	if s.stable, err = raftlog.OpenDatabase(filepath.Join(c.Dir, voteFile)); err != nil {
		return nil, err
	}
	if s.log, err = raftlog.Open(c.Dir, func() bool { return c.Machine.View().AllowsJournal() }); err != nil {
		return nil, err
	}
	// failpoint: opening
	if err = removeIncompleteSnapshots(c.Dir); err != nil {
		return nil, err
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(c.Dir, snapshotsKept, Logger(c.Logger))
	if err != nil {
		return nil, fmt.Errorf("raft snapshots: %w", err)
	}
	if err := s.verifyConsistency(c.Dir, files, c.Logger); err != nil {
		return nil, err
	}
	if s.snapshots, err = guard.NewInstalls(faultRecordingSnapshots{pacedSnapshots{files, c.Dir}, s.log, s.fault}); err != nil {
		return nil, fmt.Errorf("raft: %w", err)
	}
	retrying := guard.Persistence{Stopped: stopped, Logger: c.Logger}
	s.vote = &guard.VoteStore{StableStore: s.stable, Persistence: retrying}
	var logs raft.LogStore = s.log
	if c.Middleware != nil {
		logs = c.Middleware(logs)
	}
	logs = faultRecordingLog{logs, s.fault, spare}
	s.logs = s.snapshots.Watch(s.disk.Watch(&guard.Suffix{LogStore: logs, Persistence: retrying}))
	return s, nil
}

// removeIncompleteSnapshots deletes partial snapshots left by a crash. Raft ignores them but never
// deletes them.
func removeIncompleteSnapshots(dir string) error {
	unfinished, err := filepath.Glob(filepath.Join(dir, "snapshots", "*.tmp"))
	if err != nil {
		return fmt.Errorf("raft snapshots: %w", err)
	}
	for _, path := range unfinished {
		if err := os.RemoveAll(path); err != nil {
			return fmt.Errorf("raft snapshots: %w", err)
		}
	}
	return nil
}

func (s *stores) close() (err error) {
	if s.log != nil {
		err = s.log.Close()
	}
	if s.stable != nil {
		err = errors.Join(err, s.stable.Close())
	}
	return err
}

// Keys under which Raft stores its term and vote.
var (
	keyTerm     = []byte("CurrentTerm")
	keyVoteTerm = []byte("LastVoteTerm")
)

// bootstrapTerm is the term of a cluster's first log entry.
const bootstrapTerm = 1

// canBootstrap reports whether the node has never been part of a Raft cluster. Raft bootstraps with
// two writes: the term, then the first entry. After a crash between them, Raft would treat the node
// as a member of an empty configuration, so canBootstrap resets the term.
func (s *stores) canBootstrap() (bool, error) {
	exists, err := raft.HasExistingState(s.logs, s.vote, s.snapshots)
	if err != nil {
		return false, fmt.Errorf("raft: %w", err)
	}
	if !exists {
		return true, nil
	}
	if interrupted, err := s.hasOnlyBootstrapTerm(); err != nil || !interrupted {
		return false, err
	}
	if err := s.vote.SetUint64(keyTerm, 0); err != nil {
		return false, fmt.Errorf("raft term: %w", err)
	}
	return true, nil
}

// hasOnlyBootstrapTerm reports whether the stores contain nothing but the bootstrap term. A node
// that has lost its log differs: it has a later term or a vote.
func (s *stores) hasOnlyBootstrapTerm() (bool, error) {
	last, err := s.logs.LastIndex()
	if err != nil {
		return false, fmt.Errorf("raft log: %w", err)
	}
	term, err := s.vote.GetUint64(keyTerm)
	if err != nil {
		return false, fmt.Errorf("raft term: %w", err)
	}
	_, err = s.vote.GetUint64(keyVoteTerm)
	if err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return false, fmt.Errorf("raft vote: %w", err)
	}
	voted := err == nil
	return last == 0 && s.snapshots.Newest() == guard.Point{} && term == bootstrapTerm && !voted, nil
}

// wipeLog deletes every log entry. Snapshot, term and vote stay.
func (s *stores) wipeLog() error {
	first, err := s.logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	last, err := s.logs.LastIndex()
	if err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	if first == 0 {
		return nil
	}
	if err := s.logs.DeleteRange(first, last); err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	return nil
}
