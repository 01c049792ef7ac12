package cluster

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
)

// IsSilent reports whether a peer has stopped responding to probes. That shows before the leader can
// mark it down. It is false for a peer that is not probed, and no safety property may depend on it.
func (n *Node) IsSilent(id cairn.NodeID) bool {
	limit := 3 * n.config.Timing.Lease.TTL / 4 // three probes
	return slices.ContainsFunc(n.prober.Links(), func(l reach.Link) bool {
		return l.Peer == id && l.SuccessAge > limit && l.SuccessAge != reach.Never
	})
}
