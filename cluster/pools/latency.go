package pools

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// A check is timed by counting sleeps of latencyStep. A process that is paused or waits for a
	// CPU completes fewer of them, so the disk is not blamed for that time.
	latencyStep = 10 * time.Millisecond
	// maxLatency ends the timing, at a timeout scale of 1, so that a hung disk does not look fast.
	maxLatency    = 2 * time.Second
	latencyWindow = 10 // checks

	// A disk that completes this much in a second is busy. Even a saturated hard disk does more.
	busyRequests = 40
	busyBytes    = 4 << 20
)

// latencyMeter times the checks of one pool.
type latencyMeter struct {
	readLoad     func() (diskLoad, error)
	timeoutScale time.Duration

	mu      sync.Mutex
	samples []latencySample // oldest first
}

type latencySample struct {
	took    time.Duration
	wasBusy bool // also set if the load is unknown, so that only an idle disk is called slow
}

// timeCheck records the duration of a check that starts now and cancels ctx when it ends.
func (m *latencyMeter) timeCheck(ctx context.Context) {
	sample := latencySample{took: m.step()}
	if m.sleepOneStep(ctx) { // Most checks end sooner, and need no statistics.
		before, beforeErr := m.readLoad()
		for sample.took < maxLatency*m.timeoutScale && m.sleepOneStep(ctx) {
			sample.took += m.step()
		}
		after, afterErr := m.readLoad()
		seconds := sample.took.Seconds()
		sample.wasBusy = beforeErr != nil || afterErr != nil || float64(after.requests-before.requests) >= busyRequests*seconds ||
			float64(after.bytes-before.bytes) >= busyBytes*seconds
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.samples = append(m.samples[max(0, len(m.samples)+1-latencyWindow):], sample)
}

func (m *latencyMeter) step() time.Duration { return latencyStep * m.timeoutScale }

func (m *latencyMeter) sleepOneStep(ctx context.Context) bool {
	select {
	case <-time.After(m.step()):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// wasLastCheckSlow reports whether the next check should start early. m may be nil.
func (m *latencyMeter) wasLastCheckSlow() bool {
	if m == nil {
		return false
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.samples) == 0 {
		return false
	}
	last := m.samples[len(m.samples)-1]
	return !last.wasBusy && last.took >= cairn.SlowDiskLatency*m.timeoutScale
}

func (m *latencyMeter) latency() (l cairn.DiskLatency) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.samples) == 0 {
		return l
	}
	var times []time.Duration
	wasBusy := false
	for _, s := range m.samples {
		times, wasBusy = append(times, s.took), wasBusy || s.wasBusy
	}
	last := times[len(times)-1]
	slices.Sort(times)
	l.Typical = max(times[len(times)/2], last)
	if len(times) == latencyWindow && !wasBusy {
		l.Sustained = times[0]
	}
	return l
}

// Latency returns how long the recent checks of a pool took. It does not block. ZFS and LVM pools
// are not timed, because their checks run tools, which also wait for locks.
func (s Set) Latency(id cairn.PoolID) cairn.DiskLatency {
	if p := s.Find(id); p != nil && p.meter.Load() != nil {
		return p.meter.Load().latency()
	}
	return cairn.DiskLatency{}
}
