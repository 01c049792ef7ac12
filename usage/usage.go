// Package usage measures the space used on this node's pools and serves the results from memory.
// Usage changes with every write, so it is neither replicated nor broadcast. Other nodes query it
// on demand.
//
// The package accesses pools through package drivers. It does not depend on shares or the cluster.
package usage

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Place identifies a replica or one of its snapshots.
type Place struct {
	Replica  cairn.ReplicaID
	Snapshot cairn.SnapshotID // snapshot of the replica; empty to identify the replica itself
}

// Reading is the measured size of a replica or snapshot, with the time of the measurement.
type Reading struct {
	Bytes int64
	// Exclusive is the number of bytes that deleting the replica or snapshot would free, or
	// drivers.Unknown.
	Exclusive int64
	At        time.Time
}

// A pool is measured at most once per minInterval. After each piece of work the meter pauses
// cooldownFactor times as long, so measuring takes at most a tenth of the time.
const (
	minInterval    = 10 * time.Second
	cooldownFactor = 9
	// intervalPerReading lengthens the interval for a pool with many replicas. Without it, an idle
	// node with 6,000 replicas would use 14% of a core.
	intervalPerReading = 40 * time.Millisecond
	// minBurst is how long the meter scans files before it pauses. Waking up costs more than
	// scanning a small share.
	minBurst = 10 * time.Millisecond
	// measureTimeout is the deadline for a pool's Measure call.
	measureTimeout = 5 * time.Minute
)

// Meter measures pools. Set its fields before Run.
type Meter struct {
	// Pools maps each pool to a function that returns its current driver. Drivers that do not
	// implement drivers.Measurer are skipped.
	Pools map[cairn.PoolID]func() drivers.Pool
	// Wanted reports whether users can query a snapshot's size. The files of other snapshots are
	// not scanned.
	Wanted func(cairn.SnapshotID) bool
	// Used returns the usage of a replica that the pool cannot determine, because it contains a
	// mounted file system. It returns false for any other replica. May be nil.
	Used func(context.Context, cairn.ReplicaID) (int64, bool, error)
	// Observe receives the result of each measurement of a pool. May be nil.
	Observe func(cairn.PoolID, error)
	Logger  *slog.Logger

	scans    calls.Calls // runs scans so that a hung disk does not block other pools
	mu       sync.Mutex
	readings map[cairn.PoolID]map[Place]Reading
}

// Read returns the newest reading. It returns false if the replica or snapshot does not exist or
// has not been measured yet.
func (m *Meter) Read(pool cairn.PoolID, at Place) (Reading, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	reading, ok := m.readings[pool][at]
	return reading, ok
}

// Run measures the pools periodically until the context is done.
func (m *Meter) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for id, driver := range m.Pools {
		running.Go(func() { m.RunPool(ctx, id, driver) })
	}
}

// RunPool measures one pool periodically until the context is done. It need not be in Pools.
func (m *Meter) RunPool(ctx context.Context, id cairn.PoolID, driver func() drivers.Pool) {
	var lastBurst time.Duration
	for ctx.Err() == nil {
		start := time.Now()
		if pool, ok := driver().(drivers.Measurer); ok {
			burst, err := m.measurePool(ctx, id, pool)
			if m.Observe != nil && ctx.Err() == nil {
				m.Observe(id, err)
			}
			if err != nil && ctx.Err() == nil {
				// Debug level is enough, because users see the age of each reading.
				m.Logger.Debug("cannot measure pool usage", "pool", id, "error", err)
			}
			// One slow measurement was probably a stall, and must not delay the warning of a full share.
			sleep(ctx, cooldownFactor*min(burst, lastBurst))
			lastBurst = burst
		}
		sleep(ctx, m.measureInterval(id)-time.Since(start))
	}
}

func (m *Meter) measureInterval(id cairn.PoolID) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return min(max(minInterval, intervalPerReading*time.Duration(len(m.readings[id]))), 2*time.Minute)
}

// measurePool replaces a pool's readings, and then scans the files of replicas and snapshots whose
// size the driver does not report. Their previous readings remain until the scan finishes.
// It returns the duration of its work since the last pause.
func (m *Meter) measurePool(ctx context.Context, id cairn.PoolID, pool drivers.Measurer) (time.Duration, error) {
	start := time.Now()
	measureCtx, cancel := context.WithTimeout(ctx, measureTimeout)
	all, err := pool.Measure(measureCtx)
	unmeasured, usedErr := m.measureMounted(measureCtx, all)
	cancel()
	if err != nil {
		return 0, err
	}
	for _, c := range m.replaceReadings(id, all, unmeasured) {
		if took := time.Since(start); took >= minBurst {
			sleep(ctx, cooldownFactor*took)
			start = time.Now()
		}
		size, err := calls.Do(ctx, &m.scans, string(id), func() (tree.Size, error) { return tree.SizeOf(ctx, unix.AT_FDCWD, c.files) })
		if ctx.Err() != nil {
			return 0, ctx.Err()
		}
		// On an error the directory was just removed or is unreadable, and the old reading remains.
		if err == nil {
			m.storeReading(id, c.at, Reading{size.Used, drivers.Unknown, time.Now()})
		}
	}
	return time.Since(start), usedErr
}

// measureMounted replaces the sizes of the replicas that Used knows. It returns those for which Used
// has failed, and one of the errors. Their size in the pool is not what their clients see.
func (m *Meter) measureMounted(ctx context.Context, all map[cairn.ReplicaID]drivers.ReplicaUsage) (unmeasured map[cairn.ReplicaID]bool, failure error) {
	if m.Used == nil {
		return nil, nil
	}
	unmeasured = make(map[cairn.ReplicaID]bool)
	for replica, amount := range all {
		switch used, isMounted, err := m.Used(ctx, replica); {
		case err != nil:
			unmeasured[replica], failure = true, fmt.Errorf("replica %s: %w", replica, err)
		case isMounted:
			amount.Bytes = used
			all[replica] = amount
		}
	}
	return unmeasured, failure
}

// scanJob is a replica or snapshot whose size must be computed by scanning a directory.
type scanJob struct {
	at    Place
	files string
}

// replaceReadings stores the sizes that the driver reported, and returns the scans still needed.
// Replicas come first. Snapshots never change, so each is scanned only once. An unmeasured replica
// retains its last reading.
func (m *Meter) replaceReadings(id cairn.PoolID, all map[cairn.ReplicaID]drivers.ReplicaUsage, unmeasured map[cairn.ReplicaID]bool) (jobs []scanJob) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old, next, now := m.readings[id], make(map[Place]Reading), time.Now()
	var snapshots []scanJob
	for replica, holding := range all {
		at := Place{Replica: replica}
		last, known := old[at]
		switch {
		case unmeasured[replica]:
			if known {
				next[at] = last
			}
		case holding.Files != "":
			jobs = append(jobs, scanJob{at, holding.Files})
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
				snapshots = append(snapshots, scanJob{at, amount.Files})
			case amount.Bytes >= 0:
				next[at] = Reading{amount.Bytes, amount.Exclusive, now}
			}
		}
	}
	if m.readings == nil {
		m.readings = make(map[cairn.PoolID]map[Place]Reading)
	}
	m.readings[id] = next
	return append(jobs, snapshots...)
}

func (m *Meter) storeReading(id cairn.PoolID, at Place, reading Reading) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.readings[id][at] = reading
}

func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
