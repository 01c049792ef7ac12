package guard

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// Contiguous keeps the log contiguous with the newest snapshot. Raft leaves two problems after it
// installs a snapshot:
//
//   - Raft retains the tail of a log that ended before the snapshot, and appends new entries after
//     a gap. A later leader may match one of the old entries and send its successor, which falls
//     into the gap and is rejected forever. Contiguous therefore deletes the whole log before it
//     stores an entry beyond a gap.
//   - The log has no entry at the snapshot's index. Raft ignores the snapshot when a leader resends
//     the following entries after a lost response, or when another leader sends its own. It rejects
//     them and receives the snapshot again and again (raft #697). Contiguous therefore reports the
//     snapshot's term for the entry before its first one.
//
// Only the term of that synthetic entry is known. A leader never sends it, because it first looks
// up the preceding entry, which does not exist. Contiguous must wrap the log cache, which would
// otherwise still hold the deleted entries.
type Contiguous struct {
	raft.LogStore
	Snapshots *Installs
}

// GetLog implements raft.LogStore.
func (c *Contiguous) GetLog(index uint64, log *raft.Log) error {
	err := c.LogStore.GetLog(index, log)
	// Compare with != instead of errors.Is, because Raft does not unwrap this error.
	if err != raft.ErrLogNotFound {
		return err
	}
	first, failed := c.FirstIndex()
	if failed != nil {
		return fmt.Errorf("first index of the log: %w", failed)
	}
	// Return a fake entry for the snapshot's index, so that Raft can look up its term. Never do so
	// for index 1: a leader needs no previous entry to send entry 1, so it would replicate the
	// fake.
	if newest := c.Snapshots.Newest(); index > 1 && index == newest.Index && index+1 == first {
		*log, err = raft.Log{Index: newest.Index, Term: newest.Term, Type: raft.LogNoop}, nil
	}
	return err
}

// StoreLog implements raft.LogStore.
func (c *Contiguous) StoreLog(log *raft.Log) error { return c.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. It rejects a gap that no snapshot covers.
func (c *Contiguous) StoreLogs(logs []*raft.Log) error {
	last, err := c.LastIndex()
	if err == nil && last > 0 && logs[0].Index > last+1 {
		if covered := c.Snapshots.Newest().Index; logs[0].Index > covered+1 {
			return fmt.Errorf("log: entry %d after entry %d, and the newest snapshot is of entry %d", logs[0].Index, last, covered)
		}
		err = c.deleteAll(last)
	}
	if err != nil {
		return fmt.Errorf("log before a snapshot: %w", err)
	}
	return c.LogStore.StoreLogs(logs)
}

func (c *Contiguous) deleteAll(last uint64) error {
	first, err := c.FirstIndex()
	if err != nil {
		return err
	}
	return c.DeleteRange(first, last)
}
