package failover

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
)

// A synchronous volume needs no query before its failover. Every member and every eligible replica
// has all flushed writes, and the new primary hands over if another one has more.

// completeMirror returns a standby that has all flushed writes, or nil. It prefers members, which
// need not catch up with each other. It skips a faulty replica, which could neither serve nor hand
// back to the old primary.
func completeMirror(set *cairn.MirrorSet, standbys []standby) *standby {
	for _, id := range slices.Concat(set.Members, set.Eligible) {
		i := slices.IndexFunc(standbys, func(s standby) bool { return s.Row.ID == id })
		if i >= 0 && standbys[i].IsComplete() && standbys[i].Row.Have.Fault.Healthy() && standbys[i].Obstacle == "" {
			return &standbys[i]
		}
	}
	return nil
}

func (s *strandedShare) completeMirrorOn(node cairn.NodeID) *standby {
	return completeMirror(s.mirrors, slices.DeleteFunc(slices.Clone(s.standbys), func(c standby) bool { return c.Node.ID != node }))
}

// chooseMirror returns the standby that takes over automatically, or the reason why none does. It
// prefers the one on the node, which may be "".
func (s *strandedShare) chooseMirror(node cairn.NodeID) (*standby, reason) {
	if s.shareType.Failover != cairn.FailoverAuto {
		return nil, manualFailoverReason(s.shareType)
	}
	if s.share.Restored != 0 {
		return nil, reason{Text: "its replicas have yet to be compared after the recovery of the cluster"}
	}
	if best := cmp.Or(s.completeMirrorOn(node), completeMirror(s.mirrors, s.standbys)); best != nil {
		return best, reason{}
	}
	return nil, reason{Cause: "no replica is in sync on a node that is up", Text: "no replica can take over: " + handover.DescribeStandbys(s.standbys, "has no complete mirror")}
}

// chooseForcedMirror returns the standby for a forced failover. One that lacks flushed writes must
// be named, because it may also be in the middle of catching up.
func chooseForcedMirror(share *cairn.Share, set *cairn.MirrorSet, candidates []standby, named cairn.ReplicaID) (*standby, error) {
	if named != "" {
		return &candidates[0], nil
	}
	if best := completeMirror(set, candidates); best != nil {
		return best, nil
	}
	return nil, fmt.Errorf("%s: no replica on a node that is up has all writes; name one to continue with its older, possibly inconsistent data: %w", share.Ref(), cairn.ErrPrecondition)
}
