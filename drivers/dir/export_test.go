package dir

import (
	"context"

	"github.com/cairn-storage/cairn"
)

// WaitForCleanup returns when a volume has no background work.
func (p *Pool) WaitForCleanup(ctx context.Context, id cairn.ReplicaID) { p.cleanups.wait(ctx, id) }

// TakeCleanupSlots waits for all slots, as the cleanups of other volumes would.
func (p *Pool) TakeCleanupSlots() (release func()) {
	for range maxConcurrentCleanups {
		p.cleanups.slots <- struct{}{}
	}
	return func() {
		for range maxConcurrentCleanups {
			<-p.cleanups.slots
		}
	}
}
