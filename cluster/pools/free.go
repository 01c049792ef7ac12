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

// The capacity of a ZFS dataset changes with each write to its neighbors, and each registration is
// an entry in the log. So a change must reach a hundredth or largeResize, and the next one waits
// for resizeCooldown measurements.
const (
	largeResize    = 1 << 30
	resizeCooldown = 15
)

// Tracker records the results of background loops.
type Tracker interface {
	BeginRun(id cairn.LoopID, limit time.Duration) (done func(error))
	RecordResult(id cairn.LoopID, err error)
}

// FreeSpace periodically measures the free space of the node's pools. It omits a pool that does not
// respond, and placement treats that pool's free space as unknown. When a driver's status messages
// (Info.Notes) or capacity change, FreeSpace requests that the node register with the cluster again.
type FreeSpace struct {
	interval   time.Duration
	logger     *slog.Logger
	reannounce chan<- struct{}
	loops      Tracker

	measuring sync.Mutex // guards pools, cooldown and notes
	pools     Set
	cooldown  int // measurements until a changed capacity is reported
	// notes holds each driver's status messages from the last measurement.
	notes map[cairn.PoolID][]string

	mu   sync.Mutex
	free map[cairn.PoolID]int64
}

// NewFreeSpace creates a monitor of the pools' free space. The monitor signals on the reannounce
// channel when the status messages or the capacity of a pool change.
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

// SetPools replaces the measured pools. It waits for a measurement in progress, so the caller may
// then close a pool that it has left out.
func (f *FreeSpace) SetPools(pools Set) {
	f.measuring.Lock()
	defer f.measuring.Unlock()
	f.pools = pools
	maps.DeleteFunc(f.notes, func(id cairn.PoolID, _ []string) bool { return pools.Find(id) == nil })
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.free, func(id cairn.PoolID, _ int64) bool { return pools.Find(id) == nil })
}

// Measure queries each pool's free space once.
func (f *FreeSpace) Measure(ctx context.Context) {
	f.measuring.Lock()
	defer f.measuring.Unlock()
	f.cooldown = max(0, f.cooldown-1)
	for _, p := range f.pools {
		// Each call to a disk that hangs would occupy a thread.
		if !p.Fault().Healthy() {
			f.mu.Lock()
			delete(f.free, p.ID)
			f.mu.Unlock()
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, f.interval)
		done := f.loops.BeginRun(cairn.LoopID{Loop: cairn.LoopCapacity, Instance: string(p.ID)}, 2*f.interval)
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
			f.reportChangedPoolStatus(p, info.Notes)
			f.reportChangedCapacity(p, info.Total)
			f.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopPoolCheck, Instance: string(p.ID)}, warningsToError(info.Notes))
		}
	}
}

// reportChangedPoolStatus logs the driver's status messages that are new since the last
// measurement. If the messages changed, it requests that the node register with the cluster again.
func (f *FreeSpace) reportChangedPoolStatus(p *Pool, notes []string) {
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
	f.requestRegistration()
}

func (f *FreeSpace) reportChangedCapacity(p *Pool, total int64) {
	registered := p.total.Load()
	if f.cooldown == 0 && registered != nil && max(total-*registered, *registered-total) >= min(*registered/100+1, largeResize) {
		f.cooldown = resizeCooldown
		f.requestRegistration()
	}
}

func (f *FreeSpace) requestRegistration() {
	select {
	case f.reannounce <- struct{}{}:
	default:
		// A request to register again is already pending, and will include this change.
	}
}

// Run measures the pools' free space periodically until ctx ends.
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

// warningsToError combines the warnings among a driver's status messages into one error. It returns
// nil if there are none.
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
