package volume

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/space"
)

// Primary is a synchronous volume during one term of its primary. Exports, file systems, imports,
// backups and restores all reach its bytes through it.
type Primary struct {
	space.Primary // the top layer
	control
	// Limiter is the top layer for hosts, whose writes wait while the pools are full.
	Limiter *space.Limiter

	top     *layerSwitch
	term    context.Context
	endTerm context.CancelCauseFunc
	// The gate of top guards these two.
	encryption Encryption
	base       block.Snapshot // nil unless encryption.Base is set
}

// control gives Primary the methods that manage mirrors, snapshots and scrubs. It is embedded one
// level deeper than the top layer, whose methods therefore hide those that would bypass it.
type control struct{ *mirror.Primary }

// Lead is like mirror.Replica.Lead, but passes the primary with the layers above it. It calls
// encryption after the cluster has granted the term, when no earlier one can start an encryption.
func (r *Replica) Lead(ctx context.Context, cluster mirror.Cluster, encryption func(context.Context) (Encryption, error), started func(*Primary)) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(mirror.ErrStopped)
	return r.Replica.Lead(ctx, cluster, func(below *mirror.Primary) {
		top := newLayerSwitch(below)
		p := &Primary{Primary: top, control: control{below}, top: top, term: ctx, endTerm: end}
		p.Limiter = space.NewLimiter(top, loggedStore{r.store, r.Replica}, r.onFull)
		e, err := encryption(ctx)
		if err == nil {
			err = top.exclusively(ctx, func() error { return p.setEncryption(ctx, e) })
		}
		if err != nil {
			end(err)
			return
		}
		started(p)
	})
}

// loggedStore is a store whose extents include the logged blocks.
type loggedStore struct {
	*Store
	replica *mirror.Replica
}

func (s loggedStore) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	return s.replica.StoredExtents(ctx, r)
}
