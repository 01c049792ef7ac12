package export

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block/ratelimit"
	"github.com/cairn-storage/cairn/internal/iostat"
)

// MaxSessions limits the sessions of one volume. NBD clients may open one per CPU.
const MaxSessions = 64

// A request that waits for a disk occupies a thread, and Go aborts a process with more than 10,000
// threads. These limits keep one hung disk from occupying all threads, and leave enough for the
// rest of the node.
const (
	VolumeThreads = 64
	allThreads    = 2048
)

// allWriters is the full weight of the writers semaphore. Acquiring it excludes all writes.
const allWriters = math.MaxInt64

// Volume is a device that is exported in one role and epoch. A session keeps the access that it
// was granted at its start. When that access is revoked, the session is closed, and the host learns
// the new state with its next one.
type Volume struct {
	Memory MemoryBudget

	device   *device
	guard    drivers.Guard
	logger   *slog.Logger
	settings atomic.Pointer[Settings]
	// writers is a semaphore of which each in-flight write or flush holds one unit; see Quiesce.
	writers  *semaphore.Weighted
	limiter  *ratelimit.Limiter
	verifier string // see Access.Verifier

	failureFile   failureFile
	failureMu     sync.Mutex
	storedFailure string // what failureFile is known to contain

	deviceErrors, protocolErrors throttle

	openedAt time.Time
	io       iostat.Counters

	// slowUntil is set after a slow write. Until that Unix time in ns, writes do not run in the
	// connection's reading goroutine.
	slowUntil atomic.Int64

	// rejectedFor is how long the guard has rejected the volume. Only closeStaleSessions uses it.
	rejectedFor time.Duration

	mu       sync.Mutex
	sessions map[*Session]struct{}
	closed   bool // whether new sessions are rejected
	// paused has the sessions whose requests wait. It is nil unless the volume is suspended.
	paused map[*Session]struct{}
}

// openVolume opens a volume's device and applies spec.
func (t *Table) openVolume(ctx context.Context, spec drivers.ExportSpec) (*Volume, error) {
	v := &Volume{
		failureFile: t.failureFile(spec), guard: t.config.Guard, logger: t.config.Logger.With("volume", Name(spec)),
		writers: semaphore.NewWeighted(allWriters), limiter: ratelimit.New(),
		Memory: MemoryBudget{Limit: volumeMemory, parent: &t.Memory}, verifier: newVerifier(spec),
		sessions: make(map[*Session]struct{}), openedAt: time.Now(),
	}
	v.settings.Store(&Settings{Spec: spec})
	var err error
	if v.device, err = t.openDevice(ctx, v, spec); err != nil {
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
func (v *Volume) applySpec(ctx context.Context, spec drivers.ExportSpec) error {
	next := &Settings{Spec: spec, Size: v.settings.Load().Size}
	v.settings.Store(next)
	v.limiter.SetRate(spec.Rate)
	if err := v.CloseSessions(ctx, next.revokes); err != nil {
		return err
	}
	opened := v.device // The call may outlast a change of the device.
	size, err := runCancelable(ctx, func() (int64, error) {
		v.storeFlushFailure(opened.layers)
		return opened.exportedSize(spec, next.Size)
	}, nil)
	if err != nil {
		return err
	}
	v.settings.Store(&Settings{Spec: spec, Size: size})
	v.abortSessions(func(s *Session) bool { return s.Host.MustReconnectToGrow() })
	return nil
}

// canUpdateInPlace reports whether spec exports the same device in the same role and epoch, so that
// applySpec is sufficient.
func (v *Volume) canUpdateInPlace(spec drivers.ExportSpec) bool {
	current := v.settings.Load().Spec
	return v.canKeepClients(spec) && current.Root == spec.Root && current.Primary == spec.Primary
}

// canKeepClients reports whether spec exports the same volume in the same role and epoch.
func (v *Volume) canKeepClients(spec drivers.ExportSpec) bool {
	current := v.settings.Load().Spec
	return v.isOpen() && current.Share == spec.Share && current.Epoch == spec.Epoch && IsReadOnly(current) == IsReadOnly(spec)
}

// Settings returns the volume's current settings.
func (v *Volume) Settings() *Settings { return v.settings.Load() }

// CheckLeaseAndEpoch returns an error if this node may no longer serve the volume.
func (v *Volume) CheckLeaseAndEpoch() error {
	spec := v.settings.Load().Spec
	return v.guard.Check(spec.ID.Replica, spec.Epoch)
}

// LogDeviceError logs a device error, at most once a minute. Hosts get only an error code.
func (v *Volume) LogDeviceError(q client.Request, err error) {
	if v.deviceErrors.shouldLog() {
		v.logger.Error("I/O error on a volume's device was returned to a client; others within a minute are not logged", "command", q.Command, "offset", q.Offset, "err", err)
	}
}

// LogViolation logs that a host has broken the protocol, at most once a minute.
func (v *Volume) LogViolation(protocol string, host net.Addr, err error) {
	if v.protocolErrors.shouldLog() {
		v.logger.Warn(protocol+": a client broke the protocol; others within a minute are not logged", "client", host, "err", err)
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
