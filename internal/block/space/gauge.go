package space

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"
)

const (
	// busyInterval is how often a pool is measured while hosts write or wait.
	busyInterval = 100 * time.Millisecond
	// maxAge is the age from which a measurement is replaced before it is used.
	maxAge = time.Second
	// maxWait limits the wait for that, because the pool's node may be down.
	maxWait        = 100 * time.Millisecond
	measureTimeout = 2 * time.Second
	// expiry is how long the last result counts while measurements fail.
	expiry = 10 * time.Second
)

// Gauge estimates the free space of a pool on any node, as the last measurement minus what this
// node's primaries have written since. It measures only on demand. It is safe for concurrent use.
type Gauge struct {
	measure func(context.Context) (Free, error)
	logger  *slog.Logger

	mu       sync.Mutex
	free     Free
	writing  int64         // bytes of the writes in progress
	written  int64         // bytes of the completed writes that free may not include
	awaited  chan struct{} // closed when the measurement in progress ends or is overdue; otherwise nil
	endedAt  time.Time     // of the last attempt
	validAt  time.Time     // of the last success
	isFailed bool
	err      error // why the pool counts as unlimited
}

// NewGauge returns a gauge that updates its estimate in the background, one call of measure at a time.
func NewGauge(measure func(context.Context) (Free, error), logger *slog.Logger) *Gauge {
	return &Gauge{measure: measure, logger: logger, free: Unlimited()}
}

// Refresh starts a measurement, unless the last one is recent.
func (g *Gauge) Refresh() { g.estimate(maxAge) }

// Measure returns a new measurement, without changing the estimate.
func (g *Gauge) Measure(ctx context.Context) (Free, error) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	return g.measure(ctx)
}

// Err returns the last failure while the pool counts as unlimited for lack of a measurement.
func (g *Gauge) Err() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.err
}

// estimate starts a measurement if one is due. If the result is outdated, it also returns a channel
// to wait for.
func (g *Gauge) estimate(interval time.Duration) (free Free, awaited <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	age := time.Since(g.endedAt)
	// Other nodes write to the pool too, so no node uses up more than a part of one measurement.
	if g.awaited == nil && (age >= interval || !g.isFailed && g.written > max(g.free.ForData/32, workingSpace)) {
		g.awaited = make(chan struct{})
		go g.update(g.awaited, g.written)
	}
	if age >= maxAge {
		awaited = g.awaited
	}
	charged := g.writing + g.written
	return Free{g.free.ForData - charged, g.free.ForDeleting - charged}, awaited
}

func (g *Gauge) update(awaited chan struct{}, included int64) {
	endWait := sync.OnceFunc(func() { close(awaited) })
	defer endWait()
	defer time.AfterFunc(maxWait, endWait).Stop()
	free, err := g.Measure(context.Background())

	g.mu.Lock()
	defer g.mu.Unlock()
	g.awaited, g.endedAt, g.isFailed = nil, time.Now(), err != nil
	switch {
	case err == nil:
		g.free, g.written, g.validAt, g.err = free, g.written-included, g.endedAt, nil
	case time.Since(g.validAt) >= expiry:
		if g.err == nil {
			g.logger.Warn("pool: cannot measure its free space, so writes may use up its reserve", "error", err)
		}
		g.free, g.err = Unlimited(), err
	}
}

// Pools are the pools of a volume's replicas.
type Pools struct {
	Gauges []*Gauge
	// MinCopies is how many of them must store a write. The others may fill up and be ejected.
	MinCopies int
}

// Free returns the space that at least MinCopies of the pools have, or all of them if they are
// fewer. It waits briefly for measurements.
func (p Pools) Free() Free { return p.await(maxAge) }

func (p Pools) await(interval time.Duration) Free {
	free, awaited := p.estimate(interval)
	for _, measured := range awaited {
		<-measured
		free, _ = p.estimate(interval)
	}
	return free
}

func (p Pools) estimate(interval time.Duration) (_ Free, awaited []<-chan struct{}) {
	if len(p.Gauges) == 0 {
		return Unlimited(), nil
	}
	data, deleting := make([]int64, 0, 8), make([]int64, 0, 8)
	for _, g := range p.Gauges {
		free, measured := g.estimate(interval)
		data, deleting = append(data, free.ForData), append(deleting, free.ForDeleting)
		if measured != nil {
			awaited = append(awaited, measured)
		}
	}
	slices.Sort(data)
	slices.Sort(deleting)
	i := max(0, len(data)-max(1, p.MinCopies))
	return Free{data[i], deleting[i]}, awaited
}

func (p Pools) beginWrite(bytes int64)  { p.charge(bytes, 0) }
func (p Pools) endWrite(bytes int64)    { p.charge(-bytes, bytes) }
func (p Pools) cancelWrite(bytes int64) { p.charge(-bytes, 0) }

func (p Pools) charge(writing, written int64) {
	for _, g := range p.Gauges {
		g.mu.Lock()
		g.writing, g.written = g.writing+writing, g.written+written
		g.mu.Unlock()
	}
}
