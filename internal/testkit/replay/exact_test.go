//go:build replay

package replay

import (
	"context"
	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
)

func TestSeedChoosesOrder(t *testing.T) {
	const count = 32
	concurrently := func(wait func()) func(func(int)) {
		return func(emit func(int)) {
			var group sync.WaitGroup
			for i := range count {
				group.Go(func() { wait(); emit(i) })
			}
			group.Wait()
		}
	}
	// These give the two runs of a seed different addresses.
	var timerRuns int
	var retained []func() bool
	for name, run := range map[string]func(emit func(int)){
		"goroutines":  concurrently(func() {}),
		"timers":      concurrently(func() { <-time.After(time.Second) }),
		"collections": concurrently(runtime.GC),
		"numbers":     func(emit func(int)) { emit(rand.Int()) },
		"select": func(emit func(int)) {
			ready := make(chan struct{})
			close(ready)
			for range count {
				select {
				case <-ready:
					emit(0)
				case <-ready:
					emit(1)
				}
			}
		},
		"timers of one select": func(emit func(int)) {
			timerRuns++
			for range count {
				first, second := startTimers(timerRuns == 1)
				select {
				case <-first:
					emit(0)
				case <-second:
					emit(1)
				}
			}
		},
		"children of a context": func(emit func(int)) {
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			for i := range count {
				retained = append(retained, context.AfterFunc(ctx, func() { emit(i) }))
			}
		},
		"map": func(emit func(int)) {
			set := map[int]bool{}
			for i := range count {
				set[i] = true
			}
			for i := range set {
				emit(i)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			orderOf := func(seed uint64) (order []int) {
				Test(t, seed, func(*testing.T) { run(func(i int) { order = append(order, i) }) })
				return order
			}
			if first, other, again := orderOf(1), orderOf(2), orderOf(1); !slices.Equal(first, again) || slices.Equal(first, other) {
				t.Errorf("seed 1 gives %v and then %v, and seed 2 gives %v", first, again, other)
			}
		})
	}
}

// startTimers returns two timers that fire together, and whose addresses have the requested order.
func startTimers(isAscending bool) (first, second <-chan time.Time) {
	second = time.After(time.Second)
	for {
		first, second = second, time.After(time.Second)
		if (reflect.ValueOf(first).Pointer() < reflect.ValueOf(second).Pointer()) == isAscending {
			return first, second
		}
	}
}
