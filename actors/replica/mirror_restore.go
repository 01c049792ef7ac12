package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// primaryPollInterval is how often a restore checks whether the actor has started the primary.
const primaryPollInterval = 100 * time.Millisecond

// WriteMirrored calls write with a writer to all replicas of a synchronous volume, and then flushes
// them. It returns false for any other share. The error is cairn.ErrStale if the primary has stopped
// meanwhile, so that writes may be missing.
func (v *Locker) WriteMirrored(ctx context.Context, id cairn.ReplicaID, write func(io.WriterAt) error) (isMirrored bool, err error) {
	primary, err := v.Actor.waitForPrimary(ctx, id)
	if primary == nil {
		return err != nil, err
	}
	return true, errors.Join(write(block.File{Context: ctx, Device: primary}), primary.Flush(ctx))
}

// waitForPrimary returns the primary of a local active replica, or nil if it is not synchronous.
func (a *Actor) waitForPrimary(ctx context.Context, id cairn.ReplicaID) (*volume.Primary, error) {
	poll := time.NewTicker(primaryPollInterval)
	defer poll.Stop()
	for {
		view := a.cfg.Viewer.View()
		row := view.Replica(id)
		switch primary := a.findPrimary(id); {
		case row == nil || row.Role != cairn.RoleActive || row.Want.Presence != cairn.Present:
			return nil, fmt.Errorf("replica %s: is no longer active: %w", id, cairn.ErrStale)
		case view.MirrorSet(row.Share) == nil:
			return nil, nil
		case primary != nil:
			return primary, nil
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}
