package replica

import (
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
)

// CloseReplicasIn unexports and closes the replicas of a pool, and waits for that. The caller has
// replaced the pool's driver with a Missing one, so nothing opens them again.
func (a *Actor) CloseReplicasIn(ctx context.Context, pool cairn.PoolID) error {
	var pending []chan struct{}
	for r := range a.cfg.Viewer.View().ReplicasIn(pool) {
		closed := make(chan struct{})
		pending = append(pending, closed)
		a.closeRequests.Store(r.ID, closed)
		a.cfg.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(r.ID)})
	}
	for _, closed := range pending {
		select {
		case <-closed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// closeIfRequested runs in a pass, so that no earlier pass still uses the pool's old driver.
func (a *Actor) closeIfRequested(ctx context.Context, id cairn.ReplicaID) error {
	closed, isRequested := a.closeRequests.Load(id)
	if !isRequested {
		return nil
	}
	if err := (strayReplica{a, id}).unexportFromAllExporters(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	// An error from closing the files is expected on a failed disk, and leaves nothing open.
	if err := a.closeMirrorVolume(ctx, id); err != nil && a.findMirrorVolume(id) != nil {
		return err
	}
	a.closeRequests.Delete(id)
	close(closed.(chan struct{}))
	return nil
}
