package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// This file connects a replica to its write log.

// ErrLogDamaged means that a replica lacks flushed writes that only its log had.
var ErrLogDamaged = errors.New("the write log is damaged or missing, so the replica lacks some flushed writes")

func (r *Replica) newLog() *writelog.Device {
	return writelog.New(writelog.Config{
		Store: r.cfg.Store, Budget: r.cfg.LogBudget, Logger: r.cfg.Logger, Timeout: r.cfg.Timeout, Shape: r.cfg.logShape,
		Filled: r.advanceLog, Violated: r.handleViolation,
		Failed: func() { _ = r.syncOrEndSession() }, // The caller of the log gets the same error.
	})
}

// HasLog reports whether the replica has a write log.
func (r *Replica) HasLog() bool { return r.log.Status().IsEnabled }

// StartLog begins a write log, unless the replica has one. It must record its changes, and hosts may be
// using it.
func (r *Replica) StartLog(ctx context.Context, file writelog.File) error {
	defer r.summing.lock()()
	if r.HasLog() {
		return nil
	}
	if err := r.log.Start(ctx, file, func(first uint64) error { return r.updateHeader(func(h *header) { h.Log = first }) }); err != nil {
		return err
	}
	r.stamps.coarsen()
	return nil
}

// ApplyLogs makes the members write all completed changes from their logs to their stores. It fails
// if one does not respond. One whose pool fails reports that itself, and tries again.
func (p *Primary) ApplyLogs(ctx context.Context) error {
	o := &op{kind: opFlush, isInternal: true}
	if err := p.begin(ctx, o, nil); err != nil {
		return err
	}
	p.mu.Lock()
	links := p.linksWhere((*link).isEqual)
	members := slices.DeleteFunc(slices.Clone(p.set.Peers), func(peer Peer) bool { return !peer.IsMember })
	p.mu.Unlock()
	var waits []func() ([]byte, error)
	for _, l := range links {
		waits = append(waits, l.ask(message{kind: kindCheckpoint}))
	}
	err := p.r.checkpoint(p.ctx)
	if err != nil {
		p.failDisk(err)
	}
	p.release(o)
	hasAll := len(links) >= len(members)
	for _, wait := range waits {
		_, failure := wait()
		hasAll = hasAll && failure == nil
	}
	if err == nil && !hasAll {
		return fmt.Errorf("a mirror has not applied its write log: %w", cairn.ErrBusy)
	}
	return err
}

// EraseLog makes the write log overwrite all data that it has had up to now.
func (r *Replica) EraseLog(ctx context.Context) { r.log.Erase(ctx) }

// StoredExtents returns the parts of a range that use space in the pool, or soon will.
func (r *Replica) StoredExtents(ctx context.Context, part drivers.Range) ([]drivers.Range, error) {
	if r.log.Status().IsBypassed { // Overwriting a logged block may then fill a hole.
		return r.cfg.Store.Extents(ctx, part)
	}
	return r.log.Extents(ctx, part)
}

// usesLog is also true if the header was lost, because any log may then have flushed writes.
func (h *header) usesLog() bool { return h.Log != 0 || h.IsUntracked }

// UsesLog reports whether the write log of a closed replica counts, if there is one.
func UsesLog(metadata File) (bool, error) {
	h, _, err := readHeader(metadata)
	return h.usesLog(), err
}

func loadLog(ctx context.Context, log *writelog.Device, file writelog.File, h *header) (*writelog.Recovery, error) {
	if !h.usesLog() {
		return new(writelog.Recovery), nil
	}
	if file != nil {
		if recovery, err := log.Load(ctx, file, h.Log); !errors.Is(err, writelog.ErrUnusable) {
			return recovery, err
		}
	}
	return &writelog.Recovery{HasLoss: h.Log != 0 && !h.IsSummed}, nil
}

// openLog loads the log of a replica that is being opened.
func (r *Replica) openLog(ctx context.Context, isCacheValid bool) (*writelog.Recovery, error) {
	if r.cfg.Log != nil && !isCacheValid {
		if err := r.cfg.Log.DropCache(); err != nil {
			return nil, err
		}
	}
	recovery, err := loadLog(ctx, r.log, r.cfg.Log, &r.header)
	if err != nil {
		return nil, err
	}
	if recovery.HasLoss || len(recovery.Damaged) > 0 {
		r.logDamage("mirror: the write log is damaged; only other replicas can supply its data")
	}
	if !r.HasLog() {
		r.header.Log = 0
		return recovery, nil
	}
	r.header.Log = max(r.header.Log, 1)
	r.stamps.coarsen()
	return recovery, nil
}

// replayLog brings the sums and the record of changes from their checkpoint to the end of a complete log.
func (r *Replica) replayLog(ctx context.Context, recovery *writelog.Recovery) {
	replayChanges(r.data.Changes(), recovery)
	if err := r.data.Restore(ctx, recovery.Sums, recovery.Doubts); err != nil {
		r.cfg.Logger.Warn("mirror: cannot restore the checksums of the write log; they are uncertain", "error", err)
	}
}

func replayChanges(record *changes.Record, recovery *writelog.Recovery) {
	var changed []drivers.Range
	for _, entry := range recovery.Entries {
		if entry.Note == nil {
			changed = append(changed, entry.Range)
			continue
		}
		b, except := decodeBookmark(entry.Note)
		record.RepeatBookmark(changed, b, except)
		changed = nil
	}
	record.Add(append(changed, recovery.Doubts...)...)
}

// markLost keeps the blocks of corrupt records from hosts and from votes.
func (r *Replica) markLost(ctx context.Context, blocks block.Ranges) {
	if !r.data.HasSums() {
		return
	}
	for _, run := range blocks.Within(checksum.WholeBlocks(drivers.Range{End: r.data.Size()})) {
		marks := slices.Repeat([]checksum.Sum{checksum.None | checksum.Lost}, blockCount(run))
		if err := r.data.SetSums(ctx, run.Start, marks...); err != nil {
			r.logDamage("mirror: cannot store the marks of lost blocks; they stay in memory", "error", err)
		}
	}
}

// reloadLog continues with what a failed sync has left of the log.
func (r *Replica) reloadLog(ctx context.Context) error {
	hasLoss, err := r.log.Reload(ctx)
	if err != nil || !hasLoss {
		return err
	}
	r.degrade(suspect, ErrLogDamaged)
	if err := r.stampAllAsUnsettled(); err != nil {
		return err
	}
	return r.updateHeader(func(h *header) { h.IsAltered, h.HasLostLog = true, true })
}

func (r *Replica) stampAllAsUnsettled() error {
	return r.stamps.merge(slices.Repeat([]Era{r.Settled() + 1}, len(r.stamps.all())))
}

// advanceLog retires the full segment in the background. Only a change calls it, so Close can wait for it.
func (r *Replica) advanceLog() {
	if r.isAdvanceDue.Swap(true) {
		return
	}
	r.advancing.Go(func() {
		defer r.summing.lock()()
		r.isAdvanceDue.Store(false)
		ctx := context.Background()
		if err := r.log.Advance(ctx, func() error { return r.storeSums(ctx, r.syncOrEndSession) }); err != nil {
			_ = r.recordCheckpoint(err) // Checksums reports it.
		}
	})
}

// positionOf returns what a replica has once it has applied all that precedes a flush.
func positionOf(flush *message) writelog.Position {
	if flush.End == 0 {
		return writelog.Position{}
	}
	return writelog.Position{Era: uint64(flush.era), Seq: uint64(flush.End)}
}

// durablePosition returns the last flush that the replica is known to have.
func (s *replicaState) durablePosition() writelog.Position {
	return slices.MaxFunc([]writelog.Position{s.Position, {Era: uint64(s.Settled + 1)}}, writelog.Position.Compare)
}
