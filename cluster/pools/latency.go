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

	latencyHistory
}

// latencyHistory holds the latest samples of one disk.
type latencyHistory struct {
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
		sample.wasBusy = beforeErr != nil || afterErr != nil || isBusy(before, after, sample.took)
	}
	m.add(sample)
}

// isBusy reports whether a disk has completed enough in that time to explain a high latency.
func isBusy(before, after diskLoad, elapsed time.Duration) bool {
	return float64(after.requests-before.requests) >= busyRequests*elapsed.Seconds() ||
		float64(after.bytes-before.bytes) >= busyBytes*elapsed.Seconds()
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

func (h *latencyHistory) add(sample latencySample) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.samples = append(h.samples[max(0, len(h.samples)+1-latencyWindow):], sample)
}

func (h *latencyHistory) clear() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.samples = nil
}

func (h *latencyHistory) latency() (l cairn.DiskLatency) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.samples) == 0 {
		return l
	}
	var times []time.Duration
	wasBusy := false
	for _, s := range h.samples {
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

// Latency returns the recent latency of a pool's slowest disk. It does not block.
func (s Set) Latency(id cairn.PoolID) cairn.DiskLatency {
	if p := s.Find(id); p != nil && p.latency.Load() != nil {
		return (*p.latency.Load())()
	}
	return cairn.DiskLatency{}
}
