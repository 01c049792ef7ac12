package replay

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// TestExpiredTimersFireInParallel crashes the race detector of an unchanged go1.26, which shares one
// context among all processors that run the timers of a bubble. `make race` corrects that.
func TestExpiredTimersFireInParallel(t *testing.T) {
	const goroutines, timers = 4, 50_000
	synctest.Test(t, func(t *testing.T) {
		var group sync.WaitGroup
		var fired atomic.Int64
		for range goroutines {
			group.Go(func() {
				for range timers {
					<-time.After(0)
				}
				fired.Add(timers)
			})
		}
		group.Wait()
		if got := fired.Load(); got != goroutines*timers {
			t.Errorf("%d timers fired, want %d", got, goroutines*timers)
		}
	})
}
