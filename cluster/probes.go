package cluster

import (
	"context"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/internal/movable"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// maxPartners limits how many nodes a node probes because it shares replicas with them.
const maxPartners = 8

func (n *Node) newProber() *reach.Prober {
	return &reach.Prober{
		Clock: n.config.Clock, Interval: n.config.Timing.Lease.TTL / 4, Timeout: n.config.Timing.Lease.TTL,
		Dial: func(ctx context.Context, id cairn.NodeID) (net.Conn, error) {
			return n.router.dial(ctx, id, identity.ProtocolProbe, reach.First)
		},
	}
}

// runProbes probes peers until the node stops. Like heartbeats, probes wait for the node's claim,
// so that a copy of a machine does not count as the node.
func (n *Node) runProbes() {
	if !n.claim.accepted.wait(n.life.ctx) {
		return
	}
	n.life.running.Go(n.serveProbes)
	var partners []cairn.NodeID
	var rounds int
	n.prober.Run(n.life.ctx, func() []cairn.NodeID {
		if rounds++; rounds%20 == 1 { // The search may read every replica of the node.
			partners = replicaPartners(n.View(), n.identity.Node)
		}
		return probeTargets(n.View(), n.identity.Node, n.voterIDs(), partners)
	})
}

func (n *Node) serveProbes() {
	n.serveNodes(identity.ProtocolProbe, func(conn movable.Link, from identity.Subject) {
		if n.isAdmittedMember(from) {
			n.prober.Serve(n.life.ctx, conn, cairn.NodeID(from.Name))
		}
		_ = conn.Close() // A legitimate member will dial again.
	})
}

// probeTargets returns the nodes that self probes. A voter probes all, because it may have to lead
// them. Other nodes probe the voters and their partners. Older releases cannot respond.
func probeTargets(view *fsm.View, self cairn.NodeID, voters, partners []cairn.NodeID) (targets []cairn.NodeID) {
	for node := range view.Nodes() {
		isWanted := slices.Contains(voters, self) || slices.Contains(voters, node.ID) || slices.Contains(partners, node.ID)
		if isWanted && node.ID != self && !node.Lost && node.CommandVersion >= fsm.NetworkFaultsVersion {
			targets = append(targets, node.ID)
		}
	}
	return targets
}

// replicaPartners returns up to maxPartners nodes that have a replica of a share on self.
func replicaPartners(view *fsm.View, self cairn.NodeID) []cairn.NodeID {
	found := make(map[cairn.NodeID]bool)
	for own := range view.ReplicasOn(self) {
		for r := range view.ReplicasOf(own.Share) {
			if r.Node != self {
				found[r.Node] = true
			}
			if len(found) == maxPartners {
				return slices.Collect(maps.Keys(found))
			}
		}
	}
	return slices.Collect(maps.Keys(found))
}

func (n *Node) voterIDs() (ids []cairn.NodeID) {
	for _, id := range n.engine.Voters() {
		ids = append(ids, cairn.NodeID(id))
	}
	return ids
}

func linksToPB(links []reach.Link) (out []*peerv1.PeerLink) {
	for _, l := range links {
		out = append(out, &peerv1.PeerLink{NodeId: string(l.Peer), IsBroken: l.IsBroken, IsAlive: l.IsAlive, SuccessAgeNanos: int64(l.SuccessAge)})
	}
	return out
}

func linksFromPB(links []*peerv1.PeerLink) (out []reach.Link) {
	for _, l := range links {
		out = append(out, reach.Link{
			Peer: cairn.NodeID(l.GetNodeId()), IsBroken: l.GetIsBroken(), IsAlive: l.GetIsAlive(), SuccessAge: time.Duration(l.GetSuccessAgeNanos()),
		})
	}
	return out
}
