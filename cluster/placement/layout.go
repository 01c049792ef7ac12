package placement

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// canServeDirectly reports whether the pool gives a share all that its type promises without a volume.
func canServeDirectly(pool *cairn.Pool, t *cairn.ShareType, protocol cairn.Protocol) bool {
	return fsm.CanServe(pool, t, protocol) && (t.Driver == "" || t.Driver == pool.Driver) &&
		(!t.Snapshots || fsm.CanSnapshotWhileServed(pool, protocol))
}

// typeOnVolume returns the effective type of a share that is on a volume although t does not require
// that. It returns nil if the type or the cluster allows no such share.
func typeOnVolume(v *fsm.View, t *cairn.ShareType, protocol cairn.Protocol) *cairn.ShareType {
	effective := v.EffectiveType(&cairn.Share{IsOnVolume: true}, t)
	if effective.Replication == t.Replication || len(nodesServing(v, effective, protocol)) == 0 {
		return nil
	}
	return effective
}

// TypeForPlacement returns the effective type of a share on a volume if no pool can serve t directly
// over the protocol, and otherwise t.
func TypeForPlacement(v *fsm.View, t *cairn.ShareType, protocol cairn.Protocol) *cairn.ShareType {
	for pool := range v.Pools() {
		if canServeDirectly(pool, t, protocol) {
			return t
		}
	}
	if effective := typeOnVolume(v, t, protocol); effective != nil {
		return effective
	}
	return t
}

// chooseLayout places an empty share, and sets its IsOnVolume if it needs a volume that its type does
// not specify. It prefers a pool that serves the type directly, then a volume, and last a pool that
// cannot take the share's snapshots.
func chooseLayout(v *fsm.View, share *cairn.Share, t *cairn.ShareType, all []Candidate,
	place func(*cairn.ShareType, []Candidate) ([]cairn.PoolID, error),
) ([]cairn.PoolID, error) {
	protocol := share.Protocol
	pools, err := place(t, all)
	if t.Replication != cairn.ReplicationNone || protocol.VolumeCapability() == "" || err == nil && canServeDirectly(v.Pool(pools[0]), t, protocol) {
		return pools, err
	}
	direct := slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return !canServeDirectly(c.Pool, t, protocol) })
	if len(direct) > 0 {
		if err != nil { // A full pool or an outage must not decide a layout that the share then keeps.
			return nil, err
		}
		if better, err := place(t, direct); err == nil {
			return better, nil
		}
	}
	effective := typeOnVolume(v, t, protocol)
	if effective == nil {
		return pools, err
	}
	if tooSmall := fsm.CheckVolumeShare(share, effective); tooSmall != nil {
		if len(nodesServing(v, t, protocol)) == 0 {
			err = notServedError(v, protocol, false, fmt.Sprintf("type %s is served over %s only on a volume", t.Name, protocol), tooSmall)
		}
		return pools, err
	}
	onVolume, volumeErr := place(effective, all)
	if volumeErr != nil && err == nil {
		return pools, nil
	}
	share.IsOnVolume = true
	return onVolume, volumeErr
}
