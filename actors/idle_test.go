package actors

import (
	"context"
	"fmt"
	"iter"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

const idleActors = 100_000

// newIdleRuntime returns a runtime with idleActors actors that have each run once and are scheduled
// to run again in an hour. It also returns the bytes and goroutines per actor. The bytes include
// the actor's 36-byte ID.
func newIdleRuntime(tb testing.TB) (r *Runtime, bytes, goroutines float64) {
	tb.Helper()
	var passes atomic.Int64
	done := make(chan struct{})
	r = New(Config{})
	r.Handle(cairn.KindReplica, actorFunc(func(context.Context, string) (Outcome, error) {
		if passes.Add(1) == idleActors {
			close(done)
		}
		return Outcome{Again: time.Hour}, nil
	}))
	heap, running := measureHeapAndGoroutines()
	r.WakeAll(idleActorKeys())
	<-done
	for r.Stats().Running > 0 {
		runtime.Gosched() // Wait for the last passes to finish.
	}
	heapAfter, runningAfter := measureHeapAndGoroutines()
	return r, (heapAfter - heap) / idleActors, (runningAfter - running) / idleActors
}

func idleActorKeys() iter.Seq[Key] {
	return func(yield func(Key) bool) {
		for i := range idleActors {
			if !yield(Key{cairn.KindReplica, fmt.Sprintf("01900000-0000-7000-8000-%012x", i)}) {
				return
			}
		}
	}
}

func measureHeapAndGoroutines() (heap, goroutines float64) {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc), float64(runtime.NumGoroutine())
}

func TestIdleActorIsSmallAndHasNoGoroutine(t *testing.T) {
	r, bytes, goroutines := newIdleRuntime(t)
	t.Logf("%.0f bytes and %.5f goroutines per idle actor", bytes, goroutines)
	if s := r.Stats(); s.Delayed != idleActors {
		t.Fatalf("%d actors wait, want %d", s.Delayed, idleActors)
	}
	if bytes >= 200 {
		t.Errorf("%.0f bytes per idle actor, want less than 200", bytes)
	}
	if goroutines*idleActors > 2 {
		t.Errorf("%.0f goroutines for %d idle actors, want none", goroutines*idleActors, idleActors)
	}
	if err := r.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func BenchmarkIdleActor(b *testing.B) {
	for b.Loop() {
		r, bytes, goroutines := newIdleRuntime(b)
		b.ReportMetric(bytes, "bytes/actor")
		b.ReportMetric(goroutines, "goroutines/actor")
		if err := r.Close(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkWake measures contention on the runtime's lock. It wakes 100,000 actors from all CPUs
// concurrently, and includes the cost of their passes.
func BenchmarkWake(b *testing.B) {
	r, _, _ := newIdleRuntime(b)
	r.Handle(cairn.KindShare, actorFunc(func(context.Context, string) (Outcome, error) { return Outcome{}, nil }))
	var keys []Key
	for key := range idleActorKeys() {
		keys = append(keys, Key{cairn.KindShare, key.ID})
	}
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		for i := 0; pb.Next(); i = (i + 7919) % len(keys) {
			r.Wake(keys[i])
		}
	})
	b.StopTimer()
	if err := r.Close(b.Context()); err != nil {
		b.Fatal(err)
	}
}
