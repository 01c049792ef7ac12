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

// freeInterval is how often free space is measured, by a cluster of the usual patience: telemetry for placement, sent along
// with heartbeats.
const freeInterval = 2 * time.Second

// Tracker records the results of background loops.
type Tracker interface {
	Begin(id cairn.LoopID, limit time.Duration) (done func(error))
	Record(id cairn.LoopID, err error)
}

// FreeSpace knows how much is free in the node's pools. A pool that does not answer is left out, which placement reads as
// "not known". When a pool has something else to say to the operator it has the node announced again.
type FreeSpace struct {
	pools  Set
	every  time.Duration
	logger *slog.Logger
	again  chan<- struct{}
	loops  Tracker
	notes  map[cairn.PoolID][]string // of the last measurement

	mu   sync.Mutex
	free map[cairn.PoolID]int64
}

// NewFreeSpace creates a FreeSpace. It signals again when the notes of a pool change.
func NewFreeSpace(pools Set, patience int, again chan<- struct{}, tracker Tracker, logger *slog.Logger) *FreeSpace {
	return &FreeSpace{
		pools: pools, every: freeInterval * time.Duration(max(1, patience)), logger: logger, again: again, loops: tracker,
		notes: map[cairn.PoolID][]string{}, free: map[cairn.PoolID]int64{},
	}
}

// Bytes returns the newest measurement. It does not block.
func (f *FreeSpace) Bytes() map[cairn.PoolID]int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.free)
}

// Measure queries each pool once.
func (f *FreeSpace) Measure(ctx context.Context) {
	for _, p := range f.pools {
		ctx, cancel := context.WithTimeout(ctx, f.every)
		done := f.loops.Begin(cairn.LoopID{Loop: cairn.LoopCapacity, Instance: string(p.ID)}, 2*f.every)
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
			f.note(p, info.Notes)
			f.loops.Record(cairn.LoopID{Loop: cairn.LoopPoolCheck, Instance: string(p.ID)}, warningsOf(info.Notes))
		}
	}
}

// note tells of notes that were not there at the last measurement, or are gone.
func (f *FreeSpace) note(p *Pool, notes []string) {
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
	case f.again <- struct{}{}:
	default: // the next announcement tells of this, too
	}
}

// Run measures until the context ends.
func (f *FreeSpace) Run(ctx context.Context) {
	ticker := time.NewTicker(f.every)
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

// warningsOf returns the notes of a pool that need an operator's action as one error, or nil.
func warningsOf(notes []string) error {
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
