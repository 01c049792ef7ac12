package actors

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
)

// Runtime runs the actors of one node. It uses one goroutine per running pass and a single timer.
// An idle actor has neither a goroutine nor a timer.
type Runtime struct {
	cfg   Config
	start time.Time
	base  context.Context
	stop  context.CancelFunc

	mu     sync.Mutex
	random *rand.Rand
	kinds  map[cairn.Kind]*kind
	queue  []*mailbox
	timers timers
	slots  int // Number of concurrency slots in use, at most cfg.Parallel.
	slow   int // Number of Reconcile calls that exceeded SlotTimeout and are still running, without a concurrency slot.
	stats  Stats
	closed bool
	done   chan struct{} // Closed once the runtime is closed and all passes have returned.
}

type kind struct {
	name      cairn.Kind
	actor     Actor
	mailboxes map[string]*mailbox
}

// mailbox is the state of an actor that is queued, running or delayed. Every resource on the node
// may have a mailbox, so the struct is limited to 48 bytes. Data that only a running or failing
// actor needs is in pass.
type mailbox struct {
	kind *kind
	id   string
	// State of the Reconcile call in progress. It is retained after a failed call, and is otherwise
	// nil.
	pass      *pass
	due       time.Duration // Deadline relative to Runtime.start. Valid only while in the timer heap.
	heapIndex int32         // Index in the timer heap, or notInHeap.
	attempts  uint16        // Number of consecutive failed passes. Saturates instead of overflowing.
	state     state
}

type pass struct {
	since time.Duration
	slow  bool
	err   string
	step  atomic.Pointer[string]

	runtime *Runtime
	mailbox *mailbox
}

type state uint8

const (
	idle         state = iota
	queued             // The actor is waiting in Runtime.queue.
	running            // The actor's Reconcile call is in progress.
	runningWoken       // The actor was woken while it was reconciling, so it will reconcile exactly once more.
)

// New returns a Runtime. Register every kind with Handle before the first wake.
func New(cfg Config) *Runtime {
	cfg = cfg.withDefaults()
	base, stop := context.WithCancel(context.Background())
	return &Runtime{
		cfg:    cfg,
		start:  cfg.Clock.Now(),
		base:   base,
		stop:   stop,
		random: rand.New(cfg.Random),
		kinds:  make(map[cairn.Kind]*kind),
		done:   make(chan struct{}),
	}
}

// Handle registers the actor for a resource kind.
func (r *Runtime) Handle(name cairn.Kind, actor Actor) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.kinds[name] = &kind{name: name, actor: actor, mailboxes: make(map[string]*mailbox)}
}

// Wake requests a pass of the actor. An idle or delayed actor is queued immediately. A running
// actor runs once more after its current pass. Wake never blocks, and ignores keys of unregistered
// kinds.
func (r *Runtime) Wake(key Key) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.kinds[key.Kind]
	if k == nil || r.closed {
		return
	}
	r.stats.Wakes++
	m := k.mailboxes[key.ID]
	if m == nil {
		m = &mailbox{kind: k, id: key.ID, heapIndex: notInHeap}
		k.mailboxes[key.ID] = m
	}
	switch m.state {
	case idle:
		r.timers.remove(m)
		r.enqueue(m)
		r.startQueuedActors()
	case running:
		m.state = runningWoken
	case queued, runningWoken:
		r.stats.Coalesced++
	}
}

// WakeAll calls Wake for every key.
func (r *Runtime) WakeAll(keys iter.Seq[Key]) {
	for key := range keys {
		r.Wake(key)
	}
}

// Status returns the actor's status. It returns false if the actor is idle and has no pass
// scheduled.
func (r *Runtime) Status(key Key) (ActorStatus, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k := r.kinds[key.Kind]
	if k == nil || k.mailboxes[key.ID] == nil {
		return ActorStatus{}, false
	}
	m := k.mailboxes[key.ID]
	status := ActorStatus{Queued: m.state == queued, Attempts: int(m.attempts)}
	if m.state == idle && m.heapIndex != notInHeap {
		status.Next = r.start.Add(m.due)
	}
	if m.pass == nil {
		return status, true
	}
	if m.state == running || m.state == runningWoken {
		status.Since = r.start.Add(m.pass.since)
	}
	if step := m.pass.step.Load(); step != nil {
		status.Step = *step
	}
	status.LastError = m.pass.err
	return status, true
}

// Stats returns the runtime's current gauges and counters.
func (r *Runtime) Stats() Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.stats
	for _, k := range r.kinds {
		s.Actors += len(k.mailboxes)
	}
	s.Queued = len(r.queue)
	s.Running = r.slots + r.slow
	s.Slow = r.slow
	// Count the delayed actors. The timer heap also has one SlotTimeout entry for each occupied
	// slot, so subtract those entries.
	s.Delayed = max(0, len(r.timers.heap)-r.slots)
	return s
}

// Close stops starting passes, cancels the running passes and waits for them to return. If ctx
// expires first, the error reports how many passes are still running. The outcome of their driver
// calls is then unknown, and the actors observe it after the next start.
func (r *Runtime) Close(ctx context.Context) error {
	r.mu.Lock()
	if !r.closed {
		r.closed = true
		r.queue = nil
		r.timers.clear()
		r.stop()
		r.signalIfShutdownComplete()
	}
	r.mu.Unlock()
	select {
	case <-r.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("actors: %d passes are still running: %w", r.Stats().Running, context.Cause(ctx))
	}
}

func (r *Runtime) signalIfShutdownComplete() {
	if r.closed && r.slots+r.slow == 0 {
		close(r.done)
	}
}

func (r *Runtime) sinceStart() time.Duration { return r.cfg.Clock.Now().Sub(r.start) }

func (r *Runtime) enqueue(m *mailbox) {
	m.state = queued
	r.queue = append(r.queue, m)
}

// startQueuedActors starts queued passes in FIFO order while slots are free.
func (r *Runtime) startQueuedActors() {
	for len(r.queue) > 0 && r.slots < r.cfg.Parallel {
		m := r.queue[0]
		r.queue[0] = nil
		if r.queue = r.queue[1:]; len(r.queue) == 0 {
			r.queue = nil // Release the backing array, which a burst may have grown.
		}
		r.slots++
		r.stats.Passes++
		m.state = running
		m.pass = &pass{since: r.sinceStart(), runtime: r, mailbox: m}
		r.addTimer(m, r.cfg.SlotTimeout)
		r.cfg.Executor.Go(func() { r.runReconcilePass(m) })
	}
}

// addTimer adds m to the timer heap and arms the shared timer for the earliest deadline.
func (r *Runtime) addTimer(m *mailbox, after time.Duration) {
	now := r.sinceStart()
	m.due = now + after
	r.timers.add(m)
	r.timers.arm(now, r.cfg.Clock, r.fireTimers)
}

// fireTimers is the callback of the shared timer. It queues the actors that are due, frees the
// concurrency slots of Reconcile calls that have exceeded SlotTimeout, and rearms the timer.
func (r *Runtime) fireTimers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return
	}
	now := r.sinceStart()
	for m := r.timers.popDue(now); m != nil; m = r.timers.popDue(now) {
		if m.state == idle {
			r.enqueue(m)
			continue
		}
		r.releaseSlot(m.pass)
	}
	r.startQueuedActors()
	r.timers.disarm()
	r.timers.arm(now, r.cfg.Clock, r.fireTimers)
}

func (r *Runtime) releaseSlot(p *pass) {
	p.slow = true
	r.slots--
	r.slow++
}

// ReleaseSlot gives up the running pass's slot now, instead of after SlotTimeout. A pass calls it
// before it waits for another actor, which may need the slot. Outside of a pass it does nothing.
func ReleaseSlot(ctx context.Context) {
	p, ok := ctx.Value(passKey{}).(*pass)
	if !ok {
		return
	}
	r, m := p.runtime, p.mailbox
	r.mu.Lock()
	defer r.mu.Unlock()
	// The context may have outlived its pass.
	if isRunning := m.pass == p && (m.state == running || m.state == runningWoken); !isRunning || p.slow || r.closed {
		return
	}
	r.timers.remove(m)
	r.releaseSlot(p)
	r.startQueuedActors()
}

func (r *Runtime) runReconcilePass(m *mailbox) {
	ctx, cancel := context.WithTimeout(context.WithValue(r.base, passKey{}, m.pass), r.cfg.PassTimeout)
	defer cancel()
	outcome, err := r.reconcileWithRecover(ctx, m)
	r.finishReconcilePass(m, outcome, err)
}

// panicError is the error of a pass that panicked.
type panicError struct {
	cause any
	stack string
}

func (p *panicError) Error() string { return fmt.Sprintf("panic: %v", p.cause) }

// reconcileWithRecover calls Reconcile and converts a panic to an error, so that only this pass
// fails.
func (r *Runtime) reconcileWithRecover(ctx context.Context, m *mailbox) (outcome Outcome, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = &panicError{cause, string(debug.Stack())}
		}
	}()
	return m.kind.actor.Reconcile(ctx, m.id)
}

func (r *Runtime) finishReconcilePass(m *mailbox, outcome Outcome, err error) {
	r.mu.Lock()
	r.timers.remove(m)
	if m.pass.slow {
		r.slow--
	} else {
		r.slots--
	}
	if r.closed {
		r.signalIfShutdownComplete()
		r.mu.Unlock()
		return
	}
	failedBefore := m.attempts
	wait := r.recordReconcileResult(m, outcome, err)
	switch {
	case m.state == runningWoken:
		r.enqueue(m)
	case wait > 0:
		m.state = idle
		r.addTimer(m, wait)
	default:
		delete(m.kind.mailboxes, m.id)
	}
	r.startQueuedActors()
	r.mu.Unlock()
	r.logFailureOrRecovery(m.kind.name, m.id, failedBefore, wait, err)
}

// noSpaceRetry caps the retry delay after a Reconcile call that failed quickly because the disk was
// full.
const noSpaceRetry = 10 * time.Second

// recordReconcileResult updates the statistics and the failure count after a pass. It returns the
// delay until the next pass, or 0 if the actor should wait for a wake.
func (r *Runtime) recordReconcileResult(m *mailbox, outcome Outcome, err error) time.Duration {
	if err != nil {
		r.stats.Failures++
		if _, ok := errors.AsType[*panicError](err); ok {
			r.stats.Panics++
		}
		m.pass.err = err.Error()
		if m.attempts < math.MaxUint16 {
			m.attempts++
		}
		wait := r.backoffDelay(m.attempts)
		if errors.Is(err, cairn.ErrNoSpace) {
			// Retry soon after a full disk, because freeing space does not wake the actor. Wait
			// longer after a slow Reconcile call, because such calls may block client writes.
			wait = min(wait, max(noSpaceRetry, 20*(r.sinceStart()-m.pass.since)))
		}
		if outcome.Again > 0 {
			wait = min(wait, max(outcome.Again, 20*(r.sinceStart()-m.pass.since)))
		}
		return wait
	}
	m.attempts = 0
	m.pass = nil
	if outcome.Again <= 0 {
		return 0
	}
	tenth := outcome.Again / 10
	return max(1, outcome.Again-tenth+time.Duration(r.random.Int64N(int64(2*tenth)+1)))
}

func (r *Runtime) backoffDelay(attempts uint16) time.Duration {
	wait := r.cfg.Backoff.Max
	if doublings := attempts - 1; doublings < 32 && r.cfg.Backoff.Min<<doublings>>doublings == r.cfg.Backoff.Min {
		wait = min(wait, r.cfg.Backoff.Min<<doublings)
	}
	half := wait / 2
	return wait - time.Duration(r.random.Int64N(int64(half)+1))
}

// logFailureOrRecovery logs an actor's first failure and its recovery. Repeated failures are logged
// only at debug level.
func (r *Runtime) logFailureOrRecovery(kind cairn.Kind, id string, failedBefore uint16, wait time.Duration, err error) {
	actor := Key{kind, id}.String()
	if p, ok := errors.AsType[*panicError](err); ok {
		r.cfg.Logger.Error("actor panicked; retrying", "actor", actor, "error", err, "in", wait.Round(time.Millisecond), "stack", p.stack)
		return
	}
	switch {
	case err != nil && failedBefore == 0:
		r.cfg.Logger.Warn("actor failed; retrying", "actor", actor, "error", err, "in", wait.Round(time.Millisecond))
	case err != nil:
		r.cfg.Logger.Debug("actor failed again", "actor", actor, "error", err, "attempts", failedBefore+1, "in", wait.Round(time.Millisecond))
	case failedBefore > 0:
		r.cfg.Logger.Info("actor recovered", "actor", actor, "failed_attempts", failedBefore)
	}
}
