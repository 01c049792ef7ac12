//go:build replay

package replay

import (
	"math/rand/v2"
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
