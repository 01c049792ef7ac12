// Package sim provides a deterministic clock and executor for package actors. Everything runs on
// one thread, in an order that a seed determines. The same seed produces an identical trace, so a
// failure that a random run finds can be reproduced.
//
// Each function passed to World.Go runs as a coroutine, and only one coroutine runs at a time. When
// it calls Yield or Sleep, the seed selects the next one. Simulated time advances to the next timer
// only when no coroutine is runnable.
package sim

import (
	"container/heap"
	"fmt"
	"hash"
	"hash/fnv"
	"io"
	"iter"
	"math/rand/v2"
	"time"

	"github.com/cairn-storage/cairn/actors"
)

// World is a simulated clock, executor and random source. It must be used only from one goroutine
// and from the coroutines that it runs.
type World struct {
	Random     *rand.Rand
	now        time.Time
	ready      []*task
	timers     timerHeap
	timerCount uint64 // Number of timers created. Orders timers that have the same deadline.
	taskCount  uint64
	active     *task
	trace      hash.Hash64
	log        io.Writer
}

type task struct {
	id    uint64
	next  func() (struct{}, bool)
	yield func(struct{}) bool
}

// New returns a World with the given seed. If log is not nil, it receives every line of the trace.
func New(seed uint64, log io.Writer) *World {
	return &World{
		Random: rand.New(rand.NewPCG(seed, 0)),
		now:    time.Unix(1_700_000_000, 0).UTC(),
		trace:  fnv.New64a(),
		log:    log,
	}
}

// Now returns the simulated time.
func (w *World) Now() time.Time { return w.now }

// AfterFunc runs f as a coroutine after d.
func (w *World) AfterFunc(d time.Duration, f func()) actors.Timer {
	return w.addTimer(d, func() { w.Go(f) })
}

func (w *World) addTimer(d time.Duration, fire func()) *timer {
	w.timerCount++
	t := &timer{at: w.now.Add(max(0, d)), order: w.timerCount, fire: fire}
	heap.Push(&w.timers, t)
	return t
}

// Go adds f as a runnable coroutine.
func (w *World) Go(f func()) {
	w.taskCount++
	t := &task{id: w.taskCount}
	t.next, _ = iter.Pull(func(yield func(struct{}) bool) {
		t.yield = yield
		f()
	})
	w.ready = append(w.ready, t)
}

// Yield suspends the current coroutine so that the scheduler picks the next one, which may be the
// same. Outside of a coroutine it does nothing.
func (w *World) Yield() {
	if t := w.active; t != nil {
		w.ready = append(w.ready, t)
		t.yield(struct{}{})
	}
}

// Sleep suspends the current coroutine for d of simulated time. Outside of a coroutine it does
// nothing.
func (w *World) Sleep(d time.Duration) {
	if t := w.active; t != nil {
		w.addTimer(d, func() { w.ready = append(w.ready, t) })
		t.yield(struct{}{})
	}
}

// Step runs one coroutine until it yields, sleeps or returns. If no coroutine is runnable, Step
// advances time and fires the next timer. It returns false if there are no runnable coroutines and
// no timers.
func (w *World) Step() bool {
	if len(w.ready) > 0 {
		i := w.Random.IntN(len(w.ready))
		t := w.ready[i]
		w.ready = append(w.ready[:i], w.ready[i+1:]...)
		w.Tracef("run %d", t.id)
		w.active = t
		t.next()
		w.active = nil
		return true
	}
	for len(w.timers) > 0 {
		t := heap.Pop(&w.timers).(*timer)
		if t.fire == nil {
			continue
		}
		w.now = t.at
		w.Tracef("time %d", w.now.UnixNano())
		fire := t.fire
		t.fire = nil
		fire()
		return true
	}
	return false
}

// RunUntil calls Step until done returns true. It returns false if done is still false after limit
// steps, or when nothing is left to run.
func (w *World) RunUntil(done func() bool, limit int) bool {
	for range limit {
		if done() {
			return true
		}
		if !w.Step() {
			return done()
		}
	}
	return done()
}

// Tracef adds a line to the trace.
func (w *World) Tracef(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	w.trace.Write([]byte(line + "\n"))
	if w.log != nil {
		fmt.Fprintln(w.log, line)
	}
}

// Hash returns the hash of the trace so far.
func (w *World) Hash() uint64 { return w.trace.Sum64() }

type timer struct {
	at    time.Time
	order uint64
	fire  func() // Nil once the timer has fired or was stopped.
}

// Stop cancels the timer and reports whether it was still pending.
func (t *timer) Stop() bool {
	pending := t.fire != nil
	t.fire = nil
	return pending
}

type timerHeap []*timer

func (h timerHeap) Len() int { return len(h) }
func (h timerHeap) Less(i, j int) bool {
	if h[i].at.Equal(h[j].at) {
		return h[i].order < h[j].order
	}
	return h[i].at.Before(h[j].at)
}
func (h timerHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *timerHeap) Push(x any)   { *h = append(*h, x.(*timer)) }

func (h *timerHeap) Pop() any {
	old := *h
	last := len(old) - 1
	t := old[last]
	old[last] = nil
	*h = old[:last]
	return t
}
