package nvme

import (
	"context"
	"math"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// maxDrainTime is how long the requests of an aborted binding may take before the controller is
// closed. A request that hangs in a disk would otherwise keep its host from following a failover.
const maxDrainTime = time.Second

// binding is a controller's session with a volume that this node serves. When it ends, the
// connections stay open, and its requests fail with a status that makes the host repeat them.
type binding struct {
	controller *controller
	volume     *export.Volume
	level      export.Level
	session    *export.Session
	// requests has a unit for each request that uses the volume. drain acquires all units for good.
	requests *semaphore.Weighted
}

// bind returns the binding that the controller must have now, which may be old or nil, and when to
// check that again.
func (c *controller) bind(old *binding) (*binding, time.Duration) {
	found := c.target.Find(string(c.volume), c.hasRule)
	// An incoming host that wants to write waits until the export has revoked the earlier hosts.
	isServed := found.Volume != nil && found.Volume.CheckLeaseAndEpoch() == nil && (found.Level != export.LevelIncoming || !c.wantsWrite.Load())
	if old != nil {
		if isServed && old.volume == found.Volume && old.session.Context().Err() == nil {
			return old, refreshInterval
		}
		old.session.Abort()
	}
	switch {
	case found.Volume == nil:
		return nil, refreshInterval
	case !isServed:
		return nil, retryInterval
	}
	b := &binding{controller: c, volume: found.Volume, level: found.Level, requests: semaphore.NewWeighted(math.MaxInt64)}
	b.session = found.Volume.NewSession(c.ctx, b)
	c.work.Add(1)
	context.AfterFunc(b.session.Context(), b.drain)
	if !b.session.Start() || b.session.AwaitRevoked() != nil {
		b.session.Abort()
		return nil, refreshInterval
	}
	return b, refreshInterval
}

func (c *controller) hasRule(rule *cairn.AccessRule) bool { return rule.ID == c.rule.ID }

// drain ends the session after its last request.
func (b *binding) drain() {
	defer b.controller.work.Done()
	defer time.AfterFunc(maxDrainTime, b.controller.cancel).Stop()
	_ = b.requests.Acquire(context.Background(), math.MaxInt64) // Only a context could fail it.
	b.session.End()
}

// enter admits a request unless the binding has ended. If it has to wait, it calls beforeWait first.
func (b *binding) enter(beforeWait func()) bool {
	ctx := b.session.Context()
	if ctx.Err() != nil || !b.requests.TryAcquire(1) {
		return false
	}
	if b.session.Budget.TryAcquire(1) {
		return true
	}
	b.requests.Release(1) // Sending can block, and must not delay a fence.
	if beforeWait(); b.session.Budget.Acquire(ctx, 1) != nil {
		return false
	}
	return b.requests.TryAcquire(1)
}

func (b *binding) leave() {
	b.session.Budget.Release(1)
	b.requests.Release(1)
}

// IsRevoked implements export.Host. A higher level needs a new binding too.
func (b *binding) IsRevoked(s *export.Settings) bool {
	return export.LevelOf(s.Spec, b.controller.hasRule) != b.level
}

// MustReconnectToGrow implements export.Host. An event announces a new size.
func (*binding) MustReconnectToGrow() bool { return false }

// HasLeft implements export.Host. The controller of such a host aborts the binding itself.
func (*binding) HasLeft() bool { return false }

// Interrupt implements export.Host.
func (b *binding) Interrupt() {
	if b.controller.binding.Load() == b {
		b.controller.wake()
	}
}
