// Package ratelimit limits the operations and bytes per second of a volume's hosts. ../DESIGN.md says
// where requests wait.
package ratelimit

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
)

// burst is the longest idle period whose unused allowance hosts can spend later.
const burst = 100 * time.Millisecond

// Limiter admits requests in the order of their arrival. A request waits until the earlier ones have
// been paid for at the allowed rate; its own size delays only later requests. Rate limiting libraries
// would reject a request that exceeds the burst size.
//
// Only the first request of the queue has a timer, and a request is charged when it is admitted. So a
// new rate applies to all that wait, and one that gives up costs nothing.
type Limiter struct {
	isLimiting atomic.Bool
	waiters    atomic.Int64
	first      *semaphore.Weighted // held by the first request of the queue
	changed    chan struct{}       // wakes that request

	mu                sync.Mutex
	operations, bytes account
	lifts             int
}

// account is one of the two limits.
type account struct {
	perSecond int64     // 0 for no limit
	paidAt    time.Time // when the admitted requests are paid for
}

func (a *account) charge(now time.Time, amount int64) {
	if a.perSecond == 0 {
		return
	}
	if oldest := now.Add(-burst); a.paidAt.Before(oldest) {
		a.paidAt = oldest
	}
	a.paidAt = a.paidAt.Add(time.Duration(float64(amount) / float64(a.perSecond) * float64(time.Second)))
}

// setRate forgives at most one request. Its cost at a very low rate would outlast a correction.
func (a *account) setRate(perSecond int64) {
	if perSecond != a.perSecond {
		*a = account{perSecond: perSecond}
	}
}

// New returns a Limiter without a limit.
func New() *Limiter {
	return &Limiter{first: semaphore.NewWeighted(1), changed: make(chan struct{}, 1)}
}

// SetRate changes the limits, also for the requests that wait.
func (l *Limiter) SetRate(rate cairn.Rate) {
	l.update(func() {
		l.operations.setRate(rate.Operations)
		l.bytes.setRate(rate.Bytes)
	})
}

// Lift admits all requests without charge until end is called. It is for work of the node that waits
// for the requests of hosts.
func (l *Limiter) Lift() (end func()) {
	l.update(func() { l.lifts++ })
	return sync.OnceFunc(func() { l.update(func() { l.lifts-- }) })
}

func (l *Limiter) update(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
	l.isLimiting.Store(l.lifts == 0 && (l.operations.perSecond != 0 || l.bytes.perSecond != 0))
	select {
	case l.changed <- struct{}{}:
	default:
	}
}

// IsLimiting reports whether a limit applies now. A nil Limiter has none.
func (l *Limiter) IsLimiting() bool { return l != nil && l.isLimiting.Load() }

// HasWaiters reports whether the limit delays a request now.
func (l *Limiter) HasWaiters() bool { return l.waiters.Load() > 0 }

// TryAdmit admits a request with that many bytes if it need not wait, and reports whether it did.
func (l *Limiter) TryAdmit(bytes int64) bool {
	return !l.IsLimiting() || !l.HasWaiters() && l.chargeIfDue(bytes) == 0
}

// Admit waits until a request with that many bytes may start. It fails only if ctx is done.
func (l *Limiter) Admit(ctx context.Context, bytes int64) error {
	if l.TryAdmit(bytes) {
		return nil
	}
	l.waiters.Add(1)
	defer l.waiters.Add(-1)
	if err := l.first.Acquire(ctx, 1); err != nil {
		return err
	}
	defer l.first.Release(1)
	for wait := l.chargeIfDue(bytes); wait > 0; wait = l.chargeIfDue(bytes) {
		select {
		case <-time.After(wait):
		case <-l.changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// chargeIfDue returns how long a request must still wait, or 0 if it has admitted the request.
func (l *Limiter) chargeIfDue(bytes int64) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lifts > 0 {
		return 0
	}
	now := time.Now()
	wait := max(l.operations.paidAt.Sub(now), 0)
	if bytes > 0 {
		wait = max(wait, l.bytes.paidAt.Sub(now))
	}
	if wait == 0 {
		l.operations.charge(now, 1)
		l.bytes.charge(now, bytes)
	}
	return wait
}
