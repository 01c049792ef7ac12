package volume

import (
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/crypt"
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
}

// control gives Primary the methods that manage mirrors, snapshots and scrubs. It is embedded one
// level deeper than the top layer, whose methods therefore hide those that would bypass it.
type control struct{ *mirror.Primary }

// Encryption specifies the layer that encrypts a volume. The zero value means that it has none.
type Encryption struct {
	Cipher *crypt.Cipher
	// IsPlain reports whether a snapshot was taken before the volume was encrypted.
	IsPlain func(cairn.SnapshotID) bool
}

func (e Encryption) snapshotCipher(_ context.Context, id cairn.SnapshotID) (*crypt.Cipher, error) {
	if e.IsPlain(id) {
		return nil, nil
	}
	return e.Cipher, nil
}

// Lead is like mirror.Replica.Lead, but passes the primary with the layers above it.
func (r *Replica) Lead(ctx context.Context, cluster mirror.Cluster, e Encryption, started func(*Primary)) error {
	return r.Replica.Lead(ctx, cluster, func(p *mirror.Primary) {
		var top space.Primary = p
		if e.Cipher != nil {
			top = crypt.NewPrimary(top, e.Cipher, e.snapshotCipher)
		}
		started(&Primary{Primary: top, control: control{p}, Limiter: space.NewLimiter(top, loggedStore{r.store, r.Replica}, r.onFull)})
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
