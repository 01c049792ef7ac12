package iostat

import (
	"context"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/history"
)

const (
	// minInterval is the time between two samples.
	minInterval = 2 * time.Second
	// intervalPerExport lengthens the interval on a node with many exports. Reading the kernel's
	// statistics of one costs some 20 µs.
	intervalPerExport = 500 * time.Microsecond
	// windowSamples is the number of intervals over which rates are averaged.
	windowSamples = 3
	// maxAge is the age at which the newest sample no longer counts as current.
	maxAge = time.Minute
)

// Meter turns readings into rates, totals and history. Set its fields before Run.
type Meter struct {
	// Collect calls add for each replica that has a source. It returns the number of replicas that
	// are exported, including those without one.
	Collect func(add func(cairn.ReplicaID, Reading)) (exported int)
	History *history.Recorder

	mu        sync.RWMutex
	sampledAt time.Time
	replicas  map[cairn.ReplicaID]*replicaStats
	node      stepMean
}

// interval is the I/O that happened within a time span.
type interval struct {
	Amounts
	length float64 // in seconds
}

func (i interval) add(other interval) interval {
	return interval{i.Add(other.Amounts), i.length + other.length}
}

type replicaStats struct {
	last   Reading
	seenAt time.Time
	total  Amounts
	window [windowSamples]interval
	step   stepMean
}

// Stats holds the figures of one replica.
type Stats struct {
	Total Amounts // since this process began to measure the replica
	Rates Amounts // per second, over the last few samples
}

// Read returns the figures of a replica, or false if it is not measured.
func (m *Meter) Read(id cairn.ReplicaID) (Stats, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	r := m.replicas[id]
	if r == nil || time.Since(m.sampledAt) > maxAge {
		return Stats{}, false
	}
	var sum interval
	for _, one := range r.window {
		sum = sum.add(one)
	}
	if sum.length == 0 {
		return Stats{}, false
	}
	return Stats{Total: r.total, Rates: sum.divide(sum.length)}, true
}

// Run takes samples until ctx is done.
func (m *Meter) Run(ctx context.Context) {
	m.mu.Lock()
	m.sampledAt, m.replicas = time.Now(), make(map[cairn.ReplicaID]*replicaStats)
	m.mu.Unlock()
	type replicaReading struct {
		id cairn.ReplicaID
		Reading
	}
	var readings []replicaReading
	for exported := 0; ; {
		select {
		case <-time.After(max(minInterval, time.Duration(exported)*intervalPerExport)):
		case <-ctx.Done():
			return
		}
		// Collect without the lock, so that a slow source does not block readers.
		readings = readings[:0]
		exported = m.Collect(func(id cairn.ReplicaID, r Reading) { readings = append(readings, replicaReading{id, r}) })
		m.mu.Lock()
		now := time.Now()
		sum, isKnown := interval{length: now.Sub(m.sampledAt).Seconds()}, exported == 0
		for _, r := range readings {
			if delta, ok := m.updateReplica(r.id, r.Reading, now); ok {
				sum.Amounts, isKnown = sum.Add(delta), true
			}
		}
		if isKnown {
			m.node.record(m.History, NodeSubject, now, sum)
		}
		m.finishSample(now)
		m.mu.Unlock()
	}
}

// updateReplica stores a reading, and returns the I/O since the previous sample if that is known.
func (m *Meter) updateReplica(id cairn.ReplicaID, reading Reading, now time.Time) (Amounts, bool) {
	r := m.replicas[id]
	if r == nil {
		r = &replicaStats{}
		m.replicas[id] = r
	}
	delta, ok := reading.since(r.last.Amounts)
	if reading.source != r.last.source {
		// An export's own counters start at zero. A device was in use before it was exported.
		delta, ok = reading.Amounts, reading.source.counters != nil
	}
	r.last, r.seenAt = reading, now
	if !ok {
		return Amounts{}, false
	}
	latest := interval{delta, now.Sub(m.sampledAt).Seconds()}
	copy(r.window[1:], r.window[:])
	r.window[0], r.total = latest, r.total.Add(delta)
	r.step.record(m.History, string(id), now, latest)
	return delta, true
}

// finishSample forgets the replicas that the sample did not include.
func (m *Meter) finishSample(now time.Time) {
	for id, r := range m.replicas {
		if !r.seenAt.Equal(now) {
			delete(m.replicas, id)
		}
	}
	m.sampledAt = now
}
