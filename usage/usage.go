// Package usage measures how much data the pools of this node hold, and answers from memory. Other nodes ask when somebody wants to know:
// figures that change with every write are neither replicated nor sent around.
//
// It knows pools by package drivers. It knows neither shares nor the cluster.
package usage

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Place is a replica, or one of its snapshots.
type Place struct {
	Replica  cairn.ReplicaID
	Snapshot cairn.SnapshotID // "" is the replica itself
}

// Reading is how much data there was at a place, and when.
type Reading struct {
	Bytes int64
	// Exclusive is what deleting it would free; drivers.Unknown if nobody knows.
	Exclusive int64
	At        time.Time
}

// every is how often a pool is measured. A measurement may take a tenth of the time at most, so on a pool that takes long it is less often.
const (
	every = 10 * time.Second
	rest  = 9
	// perPlace stretches that for a pool with many replicas: with 6,000 of them, an idle node would use 14 % of a core.
	perPlace = 10 * time.Millisecond
	// burst is how long it counts before it rests. Waking up costs more than counting a small share.
	burst = 10 * time.Millisecond
	// patience is how long a pool may take to answer.
	patience = 5 * time.Minute
)

// Meter measures pools. Set its fields before Run.
type Meter struct {
	// Pools are what is measured: each returns its driver as it is now. Those that are no drivers.Measurer are left out.
	Pools map[cairn.PoolID]func() drivers.Pool
	// Wanted says whether anybody will ask for a snapshot, so that files are not counted for nothing.
	Wanted func(cairn.SnapshotID) bool
	// Observe receives the result of each measurement of a pool. May be nil.
	Observe func(cairn.PoolID, error)
	Logger  *slog.Logger

	counting calls.Calls // so that a disk that hangs holds up nobody else
	mu       sync.Mutex
	readings map[cairn.PoolID]map[Place]Reading
}

// Read returns the newest reading; false means that the place is not there, or that nobody knows yet.
func (m *Meter) Read(pool cairn.PoolID, at Place) (Reading, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	reading, ok := m.readings[pool][at]
	return reading, ok
}

// Run measures until the context ends.
func (m *Meter) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for id, driver := range m.Pools {
		running.Go(func() {
			for ctx.Err() == nil {
				begin := time.Now()
				if pool, ok := driver().(drivers.Measurer); ok {
					err := m.measure(ctx, id, pool)
					if m.Observe != nil && ctx.Err() == nil {
						m.Observe(id, err)
					}
					if err != nil && ctx.Err() == nil {
						m.Logger.Debug("usage is not known", "pool", id, "error", err) // readings that get old tell people
					}
				}
				pause(ctx, m.interval(id)-time.Since(begin))
			}
		})
	}
}

func (m *Meter) interval(id cairn.PoolID) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return min(max(every, perPlace*time.Duration(len(m.readings[id]))), 2*time.Minute)
}

// measure replaces the readings of a pool, then counts files where the pool does not know. Until that is done the last count stays.
func (m *Meter) measure(ctx context.Context, id cairn.PoolID, pool drivers.Measurer) error {
	begin := time.Now()
	patient, cancel := context.WithTimeout(ctx, patience)
	all, err := pool.Measure(patient)
	cancel()
	if err != nil {
		return err
	}
	for _, c := range m.replace(id, all) {
		if took := time.Since(begin); took >= burst {
			pause(ctx, rest*took)
			begin = time.Now()
		}
		size, err := calls.Do(ctx, &m.counting, string(id), func() (tree.Size, error) { return tree.SizeOf(ctx, unix.AT_FDCWD, c.files) })
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err == nil { // or it has just been removed, or cannot be read: its reading gets old
			m.put(id, c.at, Reading{size.Used, drivers.Unknown, time.Now()})
		}
	}
	pause(ctx, rest*time.Since(begin))
	return nil
}

// count is what has to be counted.
type count struct {
	at    Place
	files string
}

// replace stores what the pool knows, and returns what is to be counted: replicas first, then snapshots, which never change and so are
// counted once.
func (m *Meter) replace(id cairn.PoolID, all map[cairn.ReplicaID]drivers.Holding) (counts []count) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old, next, now := m.readings[id], make(map[Place]Reading), time.Now()
	var snapshots []count
	for replica, holding := range all {
		at := Place{Replica: replica}
		last, known := old[at]
		switch {
		case holding.Files != "":
			counts = append(counts, count{at, holding.Files})
			if known {
				next[at] = last
			}
		case holding.Bytes >= 0:
			next[at] = Reading{holding.Bytes, holding.Exclusive, now}
		}
		for snap, amount := range holding.Snapshots {
			at := Place{replica, snap}
			last, known := old[at]
			switch {
			case amount.Files != "" && known:
				next[at] = Reading{last.Bytes, last.Exclusive, now}
			case amount.Files != "" && m.Wanted(snap):
				snapshots = append(snapshots, count{at, amount.Files})
			case amount.Bytes >= 0:
				next[at] = Reading{amount.Bytes, amount.Exclusive, now}
			}
		}
	}
	if m.readings == nil {
		m.readings = make(map[cairn.PoolID]map[Place]Reading)
	}
	m.readings[id] = next
	return append(counts, snapshots...)
}

func (m *Meter) put(id cairn.PoolID, at Place, reading Reading) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.readings[id][at] = reading
}

func pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
