package cluster

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// MissingVoters returns how many of the nodes that are up should vote, but do not yet.
func (s Status) MissingVoters() int {
	voters, waiting, hasWitness := 0, 0, false
	for _, m := range s.Members {
		hasWitness = hasWitness || m.Node.IsWitness && (m.Votes || m.isStaying())
		if m.Votes {
			voters++
		} else if m.isStaying() {
			waiting++
		}
	}
	return max(0, targetVoterCount(voters+waiting, hasWitness)-voters)
}

// HasQuorumAfterStop reports whether a majority of the voters remains without this node and the
// others that are stopping.
func (s Status) HasQuorumAfterStop() bool { return s.hasQuorumAfterStop(0) }

func (s Status) hasQuorumAfterStop(newVoters int) bool {
	voters := newVoters
	for _, m := range s.Members {
		if m.Votes {
			voters++
		}
	}
	return len(s.remainingVoters())+newVoters > voters/2
}

func (s Status) remainingVoters() []Member {
	return slices.DeleteFunc(slices.Clone(s.Members), func(m Member) bool { return !m.Votes || m.Node.ID == s.Node || !m.isStaying() })
}

func (m Member) isStaying() bool { return m.Node.State == cairn.NodeUp && !m.Node.IsStopping }

// AwaitVoters waits for nodes that have just joined to become voters, if only that lets the quorum
// survive a stop of this node.
func (n *Node) AwaitVoters(ctx context.Context) error {
	timing := n.config.Timing
	ctx, cancel := context.WithTimeout(ctx, timing.Stable+4*timing.Pilot)
	defer cancel()
	for {
		if s := n.Status(); s.Leader == "" || s.HasQuorumAfterStop() || !s.hasQuorumAfterStop(s.MissingVoters()) {
			return nil
		}
		select {
		case <-time.After(timing.Pilot / 10):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// HandOverLeadership transfers the leadership to a voter that is not stopping. It does nothing on a
// follower, or if no such voter responds.
func (n *Node) HandOverLeadership(ctx context.Context) error {
	if !n.IsLeader() {
		return nil
	}
	voters := slices.DeleteFunc(n.Status().remainingVoters(), func(m Member) bool {
		return m.Node.IsWitness || m.LogError != "" || m.Node.Network.IsBlamed || !n.engine.HasAcknowledged(raftID(m.Node.ID), n.config.Timing.Lease.TTL/2)
	})
	if len(voters) == 0 {
		return nil
	}
	return n.TransferLeadership(ctx, slices.MaxFunc(voters, func(a, b Member) int { return cmp.Compare(a.LastLog, b.LastLog) }).Node.ID)
}
