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
	"github.com/cairn-storage/cairn/internal/iostat"
)

// maxConnections limits the connections to one volume. Multi-connection clients open one per CPU.
const maxConnections = 64

// A request that waits for a disk occupies a thread, and Go aborts a process with more than 10,000
// threads. These limits keep one hung disk from occupying all threads, and leave enough for the
// rest of the node.
const (
	volumeThreads = 64
	allThreads    = 2048
)

// allWriters is the full weight of the writers semaphore. Acquiring it excludes all writes.
const allWriters = math.MaxInt64

// volume is a device that is exported in one role and epoch. A connection keeps the access that it
// was granted at the handshake. When that access is revoked, the connection is closed, and the
// client learns the new state when it reconnects.
type volume struct {
	device   *device
	guard    drivers.Guard
	logger   *slog.Logger
	settings atomic.Pointer[settings]
	// writers is a semaphore of which each in-flight write or flush holds one unit; see Quiesce.
	writers *semaphore.Weighted
	limiter rateLimiter
	memory  memoryBudget
	// verifier is a token that changes each time the device is opened, so that clients can detect
	// lost writes. While it is unchanged, an acknowledged write is either retained or makes every
	// later flush fail.
	verifier string

	failureFile   failureFile
	failureMu     sync.Mutex
	storedFailure string // what failureFile is known to contain

	deviceErrors, protocolErrors throttle

	openedAt time.Time
	io       iostat.Counters

	// slowUntil is set after a slow write. Until that Unix time in ns, writes do not run in the
	// connection's reading goroutine.
	slowUntil atomic.Int64

	// rejectedFor is how long the guard has rejected the volume. Only disconnectStaleVolumes uses it.
	rejectedFor time.Duration

	mu          sync.Mutex
	connections map[*connection]struct{}
	closed      bool // whether new connections are rejected
	// paused has the connections whose requests wait. It is nil unless the volume is suspended.
	paused map[*connection]struct{}
}

// openVolume opens a volume's device and applies spec.
func (e *Exporter) openVolume(ctx context.Context, spec drivers.ExportSpec) (*volume, error) {
	v := &volume{
		failureFile: e.failureFile(spec), guard: e.config.Guard, logger: e.config.Logger.With("volume", exportName(spec)),
		writers: semaphore.NewWeighted(allWriters),
		memory:  memoryBudget{limit: volumeMemory, parent: &e.memory}, verifier: newVerifier(spec),
		connections: make(map[*connection]struct{}), openedAt: time.Now(),
	}
	v.settings.Store(&settings{spec: spec})
	var err error
	if v.device, err = e.openDevice(ctx, v, spec); err != nil {
		return nil, err
	}
	if err := v.applySpec(ctx, spec); err != nil {
		v.device.close()
		return nil, err
	}
	return v, nil
}

func newVerifier(spec drivers.ExportSpec) string {
	if spec.Primary == nil {
		return rand.Text()
	}
	// All primaries have all acknowledged writes, until the cluster announces a loss.
	return fmt.Sprintf("losses-%d", spec.Primary.Losses()-spec.HarmlessLosses)
}

// applySpec updates the volume's settings. It disconnects clients that lose access before it
// accesses the disk, which may hang.
func (v *volume) applySpec(ctx context.Context, spec drivers.ExportSpec) error {
	next := &settings{spec: spec, size: v.settings.Load().size}
	v.settings.Store(next)
	if err := v.disconnectClients(ctx, next.mustDisconnect); err != nil {
		return err
	}
	opened := v.device // The call may outlast a change of the device.
	size, err := runCancelable(ctx, func() (int64, error) {
		v.storeFlushFailure(opened.layers)
		return opened.exportedSize(spec, next.size)
	}, nil)
	if err != nil {
		return err
	}
	v.settings.Store(&settings{spec: spec, size: size})
	v.abortConnections((*connection).isRelayWithOldSize)
	return nil
}

// canUpdateInPlace reports whether spec exports the same device in the same role and epoch, so that
// applySpec is sufficient.
func (v *volume) canUpdateInPlace(spec drivers.ExportSpec) bool {
	current := v.settings.Load().spec
	return v.canKeepClients(spec) && current.Root == spec.Root && current.Primary == spec.Primary
}

// canKeepClients reports whether spec exports the same volume in the same role and epoch.
func (v *volume) canKeepClients(spec drivers.ExportSpec) bool {
	current := v.settings.Load().spec
	return v.isOpen() && current.Share == spec.Share && current.Epoch == spec.Epoch && isReadOnly(current) == isReadOnly(spec)
}

// addConnection registers c. It returns false if the volume is closed, is at its connection limit,
// or no longer grants c's access.
func (v *volume) addConnection(c *connection) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed || len(v.connections) >= maxConnections || v.settings.Load().mustDisconnect(c) {
		return false
	}
	v.connections[c] = struct{}{}
	if v.paused != nil && c.budget.TryAcquire(maxPayload) {
		v.paused[c] = struct{}{}
	}
	return true
}

func (v *volume) removeConnection(c *connection) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.connections, c)
	delete(v.paused, c)
}

// isFull reports whether the volume has reached its connection limit.
func (v *volume) isFull() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return len(v.connections) >= maxConnections
}

// closeAbandoned closes the connections whose clients have left while requests wait, for example for
// mirrors. It reports whether the volume is then below its connection limit.
func (v *volume) closeAbandoned(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	// A connection whose request hangs in the disk still counts, because it occupies a thread.
	_ = v.disconnectClients(ctx, func(c *connection) bool { return c.raw.HasPeerClosed() })
	return !v.isFull()
}

// spaceLimiter is a primary that holds writes back while its pools are full.
type spaceLimiter interface{ WaitsForSpace() bool }

// cancelAbandonedWrites closes abandoned connections while writes wait for space. Those writes would
// block group snapshots, and the reads and trims with which another host frees space.
func (v *volume) cancelAbandonedWrites(ctx context.Context) {
	if limiter, ok := v.settings.Load().spec.Primary.(spaceLimiter); ok && limiter.WaitsForSpace() {
		v.closeAbandoned(ctx)
	}
}

// isOpen reports whether the volume accepts new connections.
func (v *volume) isOpen() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return !v.closed
}

// shutdown rejects new connections, closes the existing ones, and waits for their in-flight
// requests.
func (v *volume) shutdown(ctx context.Context) error {
	v.mu.Lock()
	v.closed = true
	v.mu.Unlock()
	return v.disconnectClients(ctx, func(*connection) bool { return true })
}

// abortConnections closes the connections that match, and returns them.
func (v *volume) abortConnections(match func(*connection) bool) (aborted []*connection) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for c := range v.connections {
		if match(c) {
			c.abort()
			aborted = append(aborted, c)
		}
	}
	return aborted
}

// disconnectClients closes the connections that match, and waits for their in-flight requests.
func (v *volume) disconnectClients(ctx context.Context, match func(*connection) bool) error {
	for _, c := range v.abortConnections(match) {
		select {
		case <-c.done:
		case <-ctx.Done():
			return fmt.Errorf("requests in progress: %w: %w", cairn.ErrTimeout, ctx.Err())
		}
	}
	return nil
}

// checkLeaseAndEpoch returns an error if this node may no longer serve the volume.
func (v *volume) checkLeaseAndEpoch() error {
	spec := v.settings.Load().spec
	return v.guard.Check(spec.ID.Replica, spec.Epoch)
}

// logDeviceError logs a device error, at most once a minute. Clients get only an error code.
func (v *volume) logDeviceError(q request, err error) {
	if v.deviceErrors.shouldLog() {
		v.logger.Error("I/O error on a volume's device was returned to a client; others within a minute are not logged", "command", q.command, "offset", q.offset, "err", err)
	}
}

// throttle limits one kind of log message to one per minute.
type throttle struct{ last atomic.Int64 }

func (t *throttle) shouldLog() bool {
	now, last := time.Now().UnixNano(), t.last.Load()
	return (last == 0 || now-last > int64(time.Minute)) && t.last.CompareAndSwap(last, now)
}

// runCancelable calls the do function in a goroutine and returns its result. I/O on a hung disk
// cannot be interrupted, so it returns a timeout error once ctx is done. If the function succeeds
// later, its result is passed to the optional undo function.
func runCancelable[T any](ctx context.Context, do func() (T, error), undo func(T)) (result T, err error) {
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
	return result, fmt.Errorf("the disk does not respond: %w: %w", cairn.ErrTimeout, ctx.Err())
}
