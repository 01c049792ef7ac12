package nbd

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// maxConnections to one volume. Clients that use several take as many as they have processors.
const maxConnections = 64

// A request that waits for a disk takes a thread of the process, of which Go allows 10,000 before it gives up. So a disk that hangs may have only
// some of them, and all requests together leave enough for the rest of the node.
const (
	volumeThreads = 64
	allThreads    = 2048
)

// allWriters is more than there can be: who has them all is alone.
const allWriters = math.MaxInt64

// volume is one device that is served, in one role and epoch. A connection belongs to it and to what its client was allowed when it began:
// when that changes the connection ends, and the client learns the new state when it connects again.
type volume struct {
	device *device
	guard  drivers.Guard
	logger *slog.Logger
	terms  atomic.Pointer[terms]
	// writers holds one for each change or flush in progress; see Quiesce.
	writers *semaphore.Weighted
	// threads of this volume, and of all.
	threads, shared *semaphore.Weighted
	pacer           pacer
	memory          allowance
	// verifier identifies this opening of the device. While it lasts, an acknowledged write is either
	// kept or makes every later flush fail.
	verifier string

	deviceErrors, protocolErrors throttle

	busy atomic.Int64 // until when writes are expected to wait for the disk

	mu          sync.Mutex
	connections map[*connection]struct{}
	closed      bool // to new connections
}

// openVolume opens the device of a volume.
func (e *Exporter) openVolume(ctx context.Context, spec drivers.ExportSpec) (*volume, error) {
	opened, err := await(ctx, func() (*device, error) { return openDevice(spec.Root, readOnly(spec)) }, (*device).close)
	if err != nil {
		return nil, err
	}
	v := &volume{
		device: opened, guard: e.config.Guard, logger: e.config.Logger.With("volume", nameOf(spec)),
		writers: semaphore.NewWeighted(allWriters), threads: semaphore.NewWeighted(volumeThreads), shared: e.threads,
		memory: allowance{limit: volumeMemory, parent: &e.memory}, verifier: rand.Text(),
		connections: make(map[*connection]struct{}),
	}
	if err := v.adopt(ctx, spec); err != nil {
		opened.close()
		return nil, err
	}
	return v, nil
}

// adopt makes spec the terms of the volume. Who may do less now than before is cut first, for the disk may not answer.
func (v *volume) adopt(ctx context.Context, spec drivers.ExportSpec) error {
	next := &terms{spec: spec}
	if now := v.terms.Load(); now != nil {
		next.size = now.size
		v.terms.Store(next)
		if err := v.end(ctx, next.excludes); err != nil {
			return err
		}
	}
	size, err := await(ctx, func() (int64, error) { return v.device.fit(spec, next.size) }, nil)
	if err != nil {
		return err
	}
	v.terms.Store(&terms{spec: spec, size: size})
	return nil
}

// serves reports whether spec can be had by a change of terms: the same device in the same role.
func (v *volume) serves(spec drivers.ExportSpec) bool {
	now := v.terms.Load().spec
	return v.open() && now.Root == spec.Root && now.Share == spec.Share && now.Epoch == spec.Epoch && readOnly(now) == readOnly(spec)
}

// enter makes the connection one of the volume's, unless it is closed to it.
func (v *volume) enter(c *connection) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed || len(v.connections) >= maxConnections || v.terms.Load().excludes(c) {
		return false
	}
	v.connections[c] = struct{}{}
	return true
}

func (v *volume) leave(c *connection) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.connections, c)
}

// full reports whether there is room for no other connection.
func (v *volume) full() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return len(v.connections) >= maxConnections
}

// open reports whether new connections are let in.
func (v *volume) open() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return !v.closed
}

// shut lets nobody in any more, ends all connections, and returns when no request is in progress.
func (v *volume) shut(ctx context.Context) error {
	v.mu.Lock()
	v.closed = true
	v.mu.Unlock()
	return v.end(ctx, func(*connection) bool { return true })
}

// end ends some connections and returns when none of them has a request in progress.
func (v *volume) end(ctx context.Context, which func(*connection) bool) error {
	v.mu.Lock()
	var ended []*connection
	for c := range v.connections {
		if which(c) {
			c.cut()
			ended = append(ended, c)
		}
	}
	v.mu.Unlock()
	for _, c := range ended {
		select {
		case <-c.ended:
		case <-ctx.Done():
			return fmt.Errorf("requests in progress: %w: %w", cairn.ErrTimeout, ctx.Err())
		}
	}
	return nil
}

// check asks whether the volume may still be served here.
func (v *volume) check() error {
	spec := v.terms.Load().spec
	return v.guard.Check(spec.ID.Replica, spec.Epoch)
}

// warn tells the operator that the device fails. A client learns only that something has.
func (v *volume) warn(q request, err error) {
	if v.deviceErrors.allow() {
		v.logger.Error("the device of a volume fails, and its clients get errors; others within a minute are not logged", "command", q.command, "offset", q.offset, "err", err)
	}
}

// throttle limits a kind of log message to one a minute.
type throttle struct{ last atomic.Int64 }

func (t *throttle) allow() bool {
	now, last := time.Now().UnixNano(), t.last.Load()
	return (last == 0 || now-last > int64(time.Minute)) && t.last.CompareAndSwap(last, now)
}

// await returns what do does, or when the context ends, for a disk that hangs cannot be interrupted. What do brings after that is given to
// undo, if there is one.
func await[T any](ctx context.Context, do func() (T, error), undo func(T)) (result T, err error) {
	if err := ctx.Err(); err != nil {
		return result, err
	}
	type outcome struct {
		result T
		err    error
	}
	done := make(chan outcome, 1)
	go func() {
		got, err := do()
		done <- outcome{got, err}
	}()
	select {
	case got := <-done:
		return got.result, got.err
	case <-ctx.Done():
	}
	if undo != nil {
		go func() {
			if late := <-done; late.err == nil {
				undo(late.result)
			}
		}()
	}
	return result, fmt.Errorf("the disk does not answer: %w: %w", cairn.ErrTimeout, ctx.Err())
}
