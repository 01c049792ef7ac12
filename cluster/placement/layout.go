package placement

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TypeForPlacement returns the effective type of a share on a volume if the pools can serve t over the
// protocol only that way, and otherwise t. It ignores full pools and outages, which must not decide a
// layout that the share then keeps.
func TypeForPlacement(v *fsm.View, t *cairn.ShareType, protocol cairn.Protocol) *cairn.ShareType {
	for pool := range v.Pools() {
		if fsm.CanServe(pool, t, protocol) && (t.Driver == "" || t.Driver == pool.Driver) {
			return t
		}
	}
	if effective := v.EffectiveType(&cairn.Share{IsOnVolume: true}, t); len(nodesServing(v, effective, protocol)) > 0 {
		return effective
	}
	return t
}

// chooseLayout places an empty share, and sets its IsOnVolume if it needs a volume that its type does
// not specify. Among the pools that serve it directly, it prefers those that can take its snapshots.
func chooseLayout(v *fsm.View, share *cairn.Share, t *cairn.ShareType, all []Candidate,
	place func(*cairn.ShareType, []Candidate) ([]cairn.PoolID, error),
) ([]cairn.PoolID, error) {
	protocol := share.Protocol
	if t.Replication != cairn.ReplicationNone || protocol.VolumeCapability() == "" {
		return place(t, all)
	}
	if effective := TypeForPlacement(v, t, protocol); effective.PutsFilesOnVolume() {
		if err := fsm.CheckVolumeShare(share, effective); err != nil {
			return nil, notServedError(v, protocol, false, fmt.Sprintf("type %s is served over %s only on a volume", t.Name, protocol), err)
		}
		share.IsOnVolume = true
		return place(effective, all)
	}
	pools, err := place(t, all)
	if err != nil || !t.Snapshots || fsm.CanSnapshotWhileServed(v.Pool(pools[0]), protocol) {
		return pools, err
	}
	withSnapshots := slices.DeleteFunc(slices.Clone(all), func(c Candidate) bool { return !fsm.CanSnapshotWhileServed(c.Pool, protocol) })
	if len(withSnapshots) > 0 {
		if better, err := place(t, withSnapshots); err == nil {
			return better, nil
		}
	}
	return pools, nil
}
