// Package actors is a runtime that runs one reconciler, called an actor, per resource. Actors are
// created on demand, and repeated wakes are coalesced.
//
// A pass is one call of Actor.Reconcile. It reads the resource's desired state, observes its actual
// state, and moves the actual state toward the desired state. A wake requests another pass. It
// carries no data, so a lost, duplicated or coalesced wake is harmless. At most one pass runs for a
// resource at any time, so the pass acts as the resource's lock on this node.
//
// The package does not depend on Raft, the state machine or the drivers. The clock, the random
// source and the executor are injected. The same code therefore runs on goroutines in real time, or
// deterministically on one thread (package actors/sim).
package actors

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/cairn-storage/cairn"
)

// Key identifies an actor by the kind and ID of its resource.
type Key struct {
	Kind cairn.Kind
	ID   string
}

// String formats the key as "kind/ID", such as "replica/0190…".
func (k Key) String() string { return string(k.Kind) + "/" + k.ID }

// Actor reconciles the resources of one kind. Reconcile must be idempotent, must keep no state that
// it cannot rebuild, and must return promptly when the context is cancelled. The runtime calls it
// concurrently for different IDs, but never for the same ID.
type Actor interface {
	Reconcile(ctx context.Context, id string) (Outcome, error)
}

// Outcome is the result of a Reconcile call. It says when to reconcile again.
type Outcome struct {
	// Again is the delay until the next pass if no wake arrives first. The runtime adds up to 10%
	// of jitter in either direction, so that resources do not reconcile in lockstep. 0 means to
	// wait for the next wake. After an error, it caps the backoff unless the call was slow.
	Again time.Duration
	// Blocked is the reason why due work could not be done, such as a scheduled snapshot that would
	// exceed a quota. Unlike an error, it does not cause an early retry.
	Blocked error
}

// RequeueAt returns an Outcome that schedules the next pass shortly before due. Jitter can lengthen
// a delay by 10%, so the Outcome covers only 90% of the remaining time, and at least a second.
func RequeueAt(due, now time.Time) Outcome {
	return Outcome{Again: max(due.Sub(now)*9/10, time.Second)}
}

// Clock provides the current time and timers. The default uses the process's monotonic clock.
type Clock interface {
	Now() time.Time
	// AfterFunc calls f in its own goroutine after d, unless the timer is stopped first.
	AfterFunc(d time.Duration, f func()) Timer
}

// Timer is a pending call from Clock.AfterFunc. Stop behaves like time.Timer.Stop.
type Timer interface{ Stop() bool }

// Executor runs functions asynchronously. The default starts a goroutine for each function.
type Executor interface{ Go(f func()) }

// Backoff configures the retry delay after a failed pass. The delay starts at Min and doubles with
// each further failure, up to Max. Jitter then reduces it by up to half.
type Backoff struct{ Min, Max time.Duration }

// Config configures a Runtime. Every zero field has a default.
type Config struct {
	Clock Clock
	// Random is the source of jitter. It is used only under the runtime's lock, so it need not be
	// thread-safe.
	Random   rand.Source
	Executor Executor
	Logger   *slog.Logger
	// PassTimeout is the overall timeout of a pass. The default is 48 hours. Actors set shorter
	// timeouts on each call that they make.
	PassTimeout time.Duration
	// Parallel is the number of slots for concurrent passes (default 32). A pass that runs longer
	// than SlotTimeout (default 10 seconds) releases its slot but keeps its resource's lock, so a
	// long copy or a hung pool does not starve other actors.
	Parallel    int
	SlotTimeout time.Duration
	// Backoff bounds the delay before a failed Reconcile call is retried. The default is 200 ms to
	// 1 minute.
	Backoff Backoff
}

func (c Config) withDefaults() Config {
	if c.Clock == nil {
		c.Clock = systemClock{}
	}
	if c.Random == nil {
		c.Random = rand.NewPCG(rand.Uint64(), rand.Uint64())
	}
	if c.Executor == nil {
		c.Executor = goroutineExecutor{}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.PassTimeout <= 0 {
		c.PassTimeout = 48 * time.Hour
	}
	if c.Parallel <= 0 {
		c.Parallel = 32
	}
	if c.SlotTimeout <= 0 {
		c.SlotTimeout = 10 * time.Second
	}
	if c.Backoff.Min <= 0 {
		c.Backoff.Min = 200 * time.Millisecond
	}
	if c.Backoff.Max < c.Backoff.Min {
		c.Backoff.Max = max(time.Minute, c.Backoff.Min)
	}
	return c
}

type systemClock struct{}

func (systemClock) Now() time.Time                            { return time.Now() }
func (systemClock) AfterFunc(d time.Duration, f func()) Timer { return time.AfterFunc(d, f) }

type goroutineExecutor struct{}

func (goroutineExecutor) Go(f func()) { go f() }

// ActorStatus describes an actor that is not idle, for display to operators.
type ActorStatus struct {
	Queued bool // Queued is true if the actor is waiting for a free concurrency slot.
	// Since is when the running pass started, or zero if no pass is running. Step is the current
	// step of that pass, or the step at which the last pass failed.
	Since time.Time
	Step  string
	// Attempts counts consecutive failed passes. LastError is the error of the most recent failure.
	Attempts  int
	LastError string
	// Next is when the next pass is scheduled. It is zero if the actor waits for a wake.
	Next time.Time
}

// Stats holds the runtime's gauges and counters.
type Stats struct {
	Actors  int // Number of actors that are queued, running or delayed. Idle actors use no memory and are not counted.
	Queued  int
	Running int // Running passes, including slow ones.
	Slow    int // Number of Reconcile calls that are still running after SlotTimeout or ReleaseSlot.
	Delayed int // Actors that are waiting for a scheduled pass.

	Wakes     uint64
	Coalesced uint64 // Number of Wake calls that were merged with an earlier, still pending one.
	Passes    uint64
	Failures  uint64 // Passes that returned an error or panicked.
	Panics    uint64
}

type passKey struct{}

// SetStep records a short description of the running pass's current step, which ActorStatus
// reports. Outside of a pass it does nothing.
func SetStep(ctx context.Context, step string) {
	if p, ok := ctx.Value(passKey{}).(*pass); ok {
		p.step.Store(&step)
	}
}
