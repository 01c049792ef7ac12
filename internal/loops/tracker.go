// Package loops records the last success and the last error of a node's background loops, and
// reports lasting failures to the cluster, where they become health conditions and events.
package loops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
)

// Tracker holds the state of every loop of one node. The zero value is ready for use, and all
// methods are safe for concurrent use.
type Tracker struct {
	mu    sync.Mutex
	loops map[cairn.LoopID]loopState
}

// loopState is the recorded state of one loop.
type loopState struct {
	started      time.Time     // start of the run in progress; zero between runs
	limit        time.Duration // duration after which the run in progress counts as stalled
	lastSuccess  time.Time
	failingSince time.Time // time of the first error since lastSuccess; zero if the last run succeeded
	lastError    string
}

// currentFailure returns when the loop started to fail or stall, and why. The message is "" if the
// loop is healthy.
func (s loopState) currentFailure(now time.Time) (since time.Time, message string) {
	switch {
	case s.lastError != "":
		return s.failingSince, s.lastError
	case !s.started.IsZero() && now.Sub(s.started) > s.limit:
		return s.started.Add(s.limit), fmt.Sprintf("a run has not finished within %s", s.limit)
	}
	return time.Time{}, ""
}

func (t *Tracker) updateLoopState(id cairn.LoopID, change func(*loopState)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.loops == nil {
		t.loops = make(map[cairn.LoopID]loopState)
	}
	s := t.loops[id]
	change(&s)
	t.loops[id] = s
}

// RecordResult records the result of one run of a background loop.
func (t *Tracker) RecordResult(id cairn.LoopID, err error) {
	now := time.Now()
	t.updateLoopState(id, func(s *loopState) {
		s.started = time.Time{}
		if err == nil {
			s.lastSuccess, s.failingSince, s.lastError = now, time.Time{}, ""
			return
		}
		if s.lastError == "" {
			s.failingSince = now
		}
		s.lastError = strings.ToValidUTF8(err.Error(), "?") // Errors may quote file names that are not valid UTF-8.
	})
}

// BeginRun records the start of a loop's run, which counts as stalled once the given limit has
// elapsed. Call the returned function with the run's result.
func (t *Tracker) BeginRun(id cairn.LoopID, limit time.Duration) (done func(error)) {
	now := time.Now()
	t.updateLoopState(id, func(s *loopState) { s.started, s.limit = now, limit })
	return func(err error) { t.RecordResult(id, err) }
}

// RunPeriodicCheck calls the check function at the given interval until ctx is cancelled. It
// records each result as a run of the loop.
func (t *Tracker) RunPeriodicCheck(ctx context.Context, id cairn.LoopID, interval time.Duration, check func(context.Context) error) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		done := t.BeginRun(id, 2*interval)
		attempt, cancel := context.WithTimeout(ctx, interval)
		done(check(attempt))
		cancel()
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// WrapActor wraps an actor so that the tracker records each Reconcile call as a run of the given
// loop. The limit function returns how long a run for the given ID may take.
func (t *Tracker) WrapActor(loop cairn.Loop, limit func(id string) time.Duration, actor actors.Actor) actors.Actor {
	return &trackedActor{t, loop, limit, actor}
}

// FixedTimeLimit returns a function for Tracker.WrapActor that gives every ID the same time limit.
func FixedTimeLimit(limit time.Duration) func(id string) time.Duration {
	return func(string) time.Duration { return limit }
}

type trackedActor struct {
	tracker *Tracker
	loop    cairn.Loop
	limit   func(id string) time.Duration
	actor   actors.Actor
}

// Reconcile implements actors.Actor.
func (a *trackedActor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	done := a.tracker.BeginRun(cairn.LoopID{Loop: a.loop, Instance: id}, a.limit(id))
	// If Reconcile panics, this error is recorded as the result of the run.
	result := errors.New("the actor panicked; the server's log has the stack")
	defer func() { done(result) }()
	outcome, err := a.actor.Reconcile(ctx, id)
	result = cmp.Or(err, outcome.Blocked)
	return outcome, err
}

// Summary describes all instances of one kind of loop.
type Summary struct {
	Failing     int       // number of instances that are failing or stalled
	LastSuccess time.Time // latest success of any instance; zero if none has succeeded
}

// Summaries returns a summary for each kind of loop that has run.
func (t *Tracker) Summaries() map[cairn.Loop]Summary {
	t.mu.Lock()
	defer t.mu.Unlock()
	all, now := make(map[cairn.Loop]Summary), time.Now()
	for id, s := range t.loops {
		sum := all[id.Loop]
		if _, message := s.currentFailure(now); message != "" {
			sum.Failing++
		}
		if s.lastSuccess.After(sum.LastSuccess) {
			sum.LastSuccess = s.lastSuccess
		}
		all[id.Loop] = sum
	}
	return all
}

// failingLoops returns the loops that are failing or stalled.
func (t *Tracker) failingLoops(now time.Time) map[cairn.LoopID]loopState {
	t.mu.Lock()
	defer t.mu.Unlock()
	found := make(map[cairn.LoopID]loopState)
	for id, s := range t.loops {
		if _, message := s.currentFailure(now); message != "" {
			found[id] = s
		}
	}
	return found
}

func (t *Tracker) getLoopState(id cairn.LoopID) (loopState, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, ok := t.loops[id]
	return s, ok
}

// removeLoopsIf removes the loops for which isObsolete returns true. It calls isObsolete without
// holding the lock.
func (t *Tracker) removeLoopsIf(isObsolete func(cairn.LoopID) bool) {
	t.mu.Lock()
	all := maps.Clone(t.loops)
	t.mu.Unlock()
	for id := range all {
		if isObsolete(id) {
			t.removeLoop(id)
		}
	}
}

func (t *Tracker) removeLoop(id cairn.LoopID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.loops, id)
}
