package pools

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// measureInterval is how often free space is measured, at a timeout scale of 1. Heartbeats carry
// the result to the leader, for placement.
const measureInterval = 2 * time.Second

// Tracker records the results of background loops.
type Tracker interface {
	Begin(id cairn.LoopID, limit time.Duration) (done func(error))
	Record(id cairn.LoopID, err error)
}

// FreeSpace periodically measures the free space of the node's pools. It omits a pool that does not
// respond, which placement treats as unknown. When a pool's notes change, it requests that the node
// be announced to the cluster again.
type FreeSpace struct {
	pools      Set
	interval   time.Duration
	logger     *slog.Logger
	reannounce chan<- struct{}
	loops      Tracker
	notes      map[cairn.PoolID][]string // each pool's notes from the last measurement

	mu   sync.Mutex
	free map[cairn.PoolID]int64
}

// NewFreeSpace creates a FreeSpace. It sends on reannounce when the notes of a pool change.
func NewFreeSpace(pools Set, timeoutScale int, reannounce chan<- struct{}, tracker Tracker, logger *slog.Logger) *FreeSpace {
	return &FreeSpace{
		pools: pools, interval: measureInterval * time.Duration(max(1, timeoutScale)), logger: logger, reannounce: reannounce, loops: tracker,
		notes: map[cairn.PoolID][]string{}, free: map[cairn.PoolID]int64{},
	}
}

// Bytes returns the free bytes of each pool from the latest measurement. It does not block.
func (f *FreeSpace) Bytes() map[cairn.PoolID]int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.free)
}

// Measure queries each pool once.
func (f *FreeSpace) Measure(ctx context.Context) {
	for _, p := range f.pools {
		ctx, cancel := context.WithTimeout(ctx, f.interval)
		done := f.loops.Begin(cairn.LoopID{Loop: cairn.LoopCapacity, Instance: string(p.ID)}, 2*f.interval)
		info, err := p.Driver().Info(ctx)
		done(err)
		cancel()
		f.mu.Lock()
		if err != nil {
			delete(f.free, p.ID)
		} else {
			f.free[p.ID] = info.Free
		}
		f.mu.Unlock()
		if err == nil {
			f.recordNotes(p, info.Notes)
			f.loops.Record(cairn.LoopID{Loop: cairn.LoopPoolCheck, Instance: string(p.ID)}, warningsToError(info.Notes))
		}
	}
}

// recordNotes logs the notes that are new since the last measurement, and requests an announcement
// if the notes changed.
func (f *FreeSpace) recordNotes(p *Pool, notes []string) {
	old, known := f.notes[p.ID]
	f.notes[p.ID] = notes
	if !known || slices.Equal(old, notes) {
		return
	}
	for _, note := range notes {
		if !slices.Contains(old, note) {
			f.logger.Warn("pool has changed", "pool", p.Config.Name, "note", note)
		}
	}
	select {
	case f.reannounce <- struct{}{}:
	default: // A pending announcement will include this change.
	}
}

// Run measures periodically until ctx ends.
func (f *FreeSpace) Run(ctx context.Context) {
	ticker := time.NewTicker(f.interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			f.Measure(ctx)
		}
	}
}

// warningsToError returns the notes of a pool that need an operator's action as one error, or nil.
func warningsToError(notes []string) error {
	var warnings []string
	for _, note := range notes {
		if text, ok := strings.CutPrefix(note, cairn.WarningPrefix); ok {
			warnings = append(warnings, text)
		}
	}
	if len(warnings) == 0 {
		return nil
	}
	return errors.New(strings.Join(warnings, "; "))
}
