package iscsi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// maxResponseDelay limits how long a response waits for the cluster before the volume's hosts are
	// locked out. The command blocks its session, and a login that replaces that blocks all others.
	maxResponseDelay = 10 * time.Second
	saveTimeout      = 5 * time.Second
	saveRetryDelay   = 250 * time.Millisecond
	// compareInterval is how often a recorder looks for changes that the server has not announced.
	compareInterval = 5 * time.Second
)

var errIncompleteTarget = errors.New("the target is being created or removed")

// recorder stores each change of a writable target's registrations before its host gets the
// response. It lives as long as the target.
type recorder struct {
	server  Restorer
	store   RegistrationStore
	spec    drivers.ExportSpec
	logger  *slog.Logger
	quiesce func(context.Context, drivers.ExportID) (resume func(), err error)

	ctx      context.Context // done once the recorder is closed
	cancel   context.CancelFunc
	delay    io.Closer // nil if the server cannot delay responses
	delayErr error     // why it cannot
	waiting  atomic.Int64

	saving *semaphore.Weighted
	// isInDoubt is set after a failed save, which may yet take effect. saving protects it.
	isInDoubt bool

	mu        sync.Mutex
	target    *TargetConfig // nil while the target is not complete
	wasOpened bool
	// release is done while responses need not wait, because they reach no host.
	release       context.Context
	cancelRelease context.CancelFunc
}

func startRecorder(e *Exporter, server Restorer, spec drivers.ExportSpec) *recorder {
	r := &recorder{
		server: server, store: e.config.Registrations, spec: spec, logger: e.config.Logger.With("volume", spec.Share),
		quiesce: e.Quiesce, saving: semaphore.NewWeighted(1),
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.resume()
	// Most volumes never have a reservation, so an error is no reason to reject the export.
	r.delay, r.delayErr = server.DelayResponses(DiskOf(spec), r.awaitSaved)
	go r.savePeriodically()
	return r
}

// close returns once no save is in progress.
func (r *recorder) close() error {
	r.cancel()
	err := r.saving.Acquire(context.Background(), 1) // The cancellation ends the save.
	if r.delay != nil {
		err = errors.Join(err, r.delay.Close())
	}
	return err
}

func (r *recorder) setTarget(cfg *TargetConfig) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.target, r.wasOpened = cfg, true
}

func (r *recorder) isNew() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.wasOpened
}

func (r *recorder) isIncomplete() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.wasOpened && r.target == nil
}

// isBusy reports whether a response waits. It returns false for a nil recorder.
func (r *recorder) isBusy() bool { return r != nil && r.waiting.Load() > 0 }

// interrupt lets all responses pass until resume is called. It does nothing for a nil recorder.
func (r *recorder) interrupt() (resume func()) {
	if r == nil {
		return func() {}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cancelRelease()
	return r.resume
}

func (r *recorder) resume() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.release, r.cancelRelease = context.WithCancel(r.ctx)
}

// awaitSaved returns when the registrations are stored, or the hosts are disconnected.
func (r *recorder) awaitSaved() {
	r.waiting.Add(1)
	defer r.waiting.Add(-1)
	defer time.AfterFunc(maxResponseDelay, r.lockOutUntilSaved).Stop()
	r.mu.Lock()
	ctx := r.release
	r.mu.Unlock()
	r.retryUntilSaved(ctx)
}

func (r *recorder) lockOutUntilSaved() {
	r.logger.Warn("hosts are locked out until the cluster has stored a change of their SCSI reservations")
	resume, err := r.quiesce(r.ctx, r.spec.ID)
	if err != nil {
		r.logger.Error("cannot lock out the hosts of a volume", "error", err)
		return
	}
	r.retryUntilSaved(r.ctx)
	resume()
}

// retryUntilSaved leaves it to savePeriodically to report a lasting error.
func (r *recorder) retryUntilSaved(ctx context.Context) {
	for r.save(ctx) != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(saveRetryDelay):
		}
	}
}

func (r *recorder) savePeriodically() {
	tick := time.NewTicker(compareInterval)
	defer tick.Stop()
	defer r.store.Report(r.spec, nil)
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-tick.C:
		}
		switch err := r.save(r.ctx); {
		case errors.Is(err, errIncompleteTarget) || r.ctx.Err() != nil:
		case err != nil:
			r.store.Report(r.spec, fmt.Errorf("a change of SCSI reservations cannot be stored, and locks the hosts out: %w", err))
		case r.delayErr != nil && len(r.store.Load(r.spec)) > 0:
			r.store.Report(r.spec, fmt.Errorf("a failover could undo the last %s of changes to SCSI reservations: %w", compareInterval, r.delayErr))
		default:
			r.store.Report(r.spec, nil)
		}
	}
}

// save stores all changes that have preceded the call.
func (r *recorder) save(ctx context.Context) error {
	if err := r.saving.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.saving.Release(1)
	all, err := r.read()
	if err != nil || !r.isInDoubt && slices.Equal(all, r.store.Load(r.spec)) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	err = r.store.Save(ctx, r.spec, all)
	r.isInDoubt = err != nil
	return err
}

// read holds the lock, so that the removal of the target cannot start meanwhile.
func (r *recorder) read() ([]cairn.Registration, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.target == nil {
		return nil, errIncompleteTarget
	}
	return r.server.Registrations(*r.target)
}
