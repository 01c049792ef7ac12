package ratelimit

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// TestQueue starts 21 requests of 1000 bytes together, and changes something after a second.
func TestQueue(t *testing.T) {
	const second = time.Second
	slow := cairn.Rate{Operations: 1}
	setRate := func(rate cairn.Rate) func(*Limiter) { return func(l *Limiter) { l.SetRate(rate) } }
	for name, test := range map[string]struct {
		rate   cairn.Rate
		change func(*Limiter)
		want   time.Duration
	}{
		"no limit":      {cairn.Rate{}, nil, 0},
		"operations":    {cairn.Rate{Operations: 10}, nil, 2*second - burst},
		"bytes":         {cairn.Rate{Bytes: 500}, nil, 40*second - burst},
		"the lower one": {cairn.Rate{Operations: 1, Bytes: 2000}, nil, 20*second - burst},
		"the same rate": {slow, setRate(slow), 20*second - burst},
		"raised":        {slow, setRate(cairn.Rate{Operations: 10}), second + 1800*time.Millisecond - burst},
		"lowered":       {slow, setRate(cairn.Rate{Bytes: 100}), second + 180*second - burst},
		"removed":       {cairn.Rate{Bytes: 1}, setRate(cairn.Rate{}), second},
		"lifted":        {slow, func(l *Limiter) { l.Lift() }, second},
		"lift has ended": {slow, func(l *Limiter) {
			end := l.Lift()
			synctest.Wait()
			end()
			_ = l.Admit(context.Background(), 0)
		}, 2*second - burst},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, start := New(), time.Now()
				l.SetRate(test.rate)
				var requests sync.WaitGroup
				for range 21 {
					requests.Go(func() { _ = l.Admit(t.Context(), 1000) })
				}
				if test.change != nil {
					<-time.After(second)
					test.change(l)
				}
				requests.Wait()
				if took := time.Since(start); took != test.want || l.HasWaiters() {
					t.Errorf("took %v, want %v; has waiters: %t", took, test.want, l.HasWaiters())
				}
			})
		})
	}
}

func TestCancelledRequestsCostNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, start := New(), time.Now()
		l.SetRate(cairn.Rate{Bytes: 1000})
		_ = l.Admit(t.Context(), 1100)
		ctx, cancel := context.WithCancel(t.Context())
		for range 10 {
			go func() {
				if l.Admit(ctx, 1<<20) == nil {
					t.Error("a cancelled request was admitted")
				}
			}()
		}
		synctest.Wait()
		if l.TryAdmit(0) || !l.HasWaiters() {
			t.Error("a request has overtaken the queue")
		}
		cancel()
		synctest.Wait()
		_ = l.Admit(t.Context(), 1)
		if took := time.Since(start); took != time.Second {
			t.Errorf("took %v, want only the cost of the first request", took)
		}
	})
}
