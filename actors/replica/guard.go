package replica

import (
	"fmt"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

var (
	errNoLease     = fmt.Errorf("this node holds no lease: %w", cairn.ErrUnavailable)
	errPoolMissing = fmt.Errorf("its pool counts as missing: %w", cairn.ErrUnavailable)
)

// Guard decides whether this node may let clients access a replica. Exporters consult it on every
// request. It implements drivers.Guard.
type Guard struct {
	Node   cairn.NodeID
	Viewer interface{ View() *fsm.View }
	// LeaseValid reports whether this node holds a lease now.
	LeaseValid func() bool

	cache atomic.Pointer[guardCache]
}

// guardCache has the replicas that one view lets this node serve, because decoding their rows for
// each request is slow. It does not keep the view in memory.
type guardCache struct {
	view    weak.Pointer[fsm.View]
	permits sync.Map // from cairn.ReplicaID to permit
}

// permit has the conditions under which this node may serve a replica.
type permit struct {
	epoch      uint64
	needsLease bool
}

// Check returns nil if this node may serve the replica in the given epoch.
//
// It returns cairn.ErrStale if the replica has no row, is on another node, or has another epoch. It
// returns cairn.ErrUnavailable if the cluster considers the replica's pool missing, because the
// share may then fail over at any moment.
//
// If the cluster could promote another replica without this node's knowledge, Check also requires a
// lease, and returns cairn.ErrUnavailable without one. A share with one replica or with manual
// failover needs no lease: there can be no second writer, so stopping would cost availability and
// protect nothing.
func (g *Guard) Check(id cairn.ReplicaID, epoch uint64) error {
	// A clone made for a failover drill may be exported whenever its standby may, so check the
	// standby instead.
	if standby, ok := parseDrillCloneID(id); ok {
		id = standby
	}
	v, cache := g.Viewer.View(), g.cache.Load()
	if cache == nil || cache.view.Value() != v {
		cache = &guardCache{view: weak.Make(v)}
		g.cache.Store(cache)
	}
	cached, _ := cache.permits.Load(id)
	p, isCached := cached.(permit)
	if !isCached || p.epoch != epoch {
		var err error
		if p, err = g.findPermit(v, id, epoch); err != nil {
			return err
		}
		cache.permits.Store(id, p)
	}
	if p.needsLease && !g.LeaseValid() {
		return fmt.Errorf("replica %s: %w", id, errNoLease)
	}
	return nil
}

func (g *Guard) findPermit(v *fsm.View, id cairn.ReplicaID, epoch uint64) (permit, error) {
	row := v.Replica(id)
	switch {
	case row == nil:
		return permit{}, fmt.Errorf("replica %s: has no row: %w", id, cairn.ErrStale)
	case row.Node != g.Node:
		return permit{}, fmt.Errorf("replica %s: belongs to another node: %w", id, cairn.ErrStale)
	case row.Epoch != epoch:
		return permit{}, fmt.Errorf("replica %s: the current epoch is %d, not %d: %w", id, row.Epoch, epoch, cairn.ErrStale)
	}
	// Refuse while the cluster considers the pool missing, even if the disk is back: the share may
	// fail over at any moment.
	if pool := v.Pool(row.Pool); pool != nil && pool.Fault.Code == cairn.FaultPool {
		return permit{}, fmt.Errorf("replica %s: %w", id, errPoolMissing)
	}
	replicas := 0
	for range v.ReplicasOf(row.Share) {
		replicas++
	}
	var policy *cairn.ShareType
	if share := v.Share(row.Share); share != nil && replicas > 1 {
		policy = v.EffectiveType(share, v.Type(share.Type))
	}
	return permit{epoch, canFailOverAutomatically(replicas, policy)}, nil
}

// canFailOverAutomatically reports whether the cluster may promote another replica without an
// operator. To be safe, it assumes so for an unknown share type, and for a synchronous volume, whose
// reads must not be stale even after a forced failover.
func canFailOverAutomatically(replicas int, t *cairn.ShareType) bool {
	return replicas > 1 && (t == nil || t.Failover == cairn.FailoverAuto || t.Replication == cairn.ReplicationSync)
}
