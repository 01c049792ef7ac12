package cluster

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// judgePaths commits which paths the running nodes avoid, and which node has lost the first network.
// graph and faults are about the connections on either network.
func (j *networkJudge) judgePaths(ctx context.Context, graph reach.Graph, faults map[cairn.NodeID]cairn.NetworkFault) {
	n, ttl, view := j.node, j.node.config.Timing.Lease.TTL, j.node.View()
	if !view.SecondNetwork().IsValid() {
		return
	}
	paths := j.observePaths()
	var broken [][2]cairn.NodeID
	for id, all := range paths {
		for _, f := range all {
			if f.IsBroken && !f.IsSecond {
				broken = append(broken, [2]cairn.NodeID{id, f.Peer})
			}
		}
	}
	first := graph.WithBroken(broken)
	onFirst := first.Blame()
	isAnyBlamed := slices.ContainsFunc(slices.Collect(maps.Values(onFirst)), func(f cairn.NetworkFault) bool { return f.IsBlamed })
	for node := range view.Nodes() {
		old, now := node.Paths, n.config.Clock()
		verdict := &fsm.SetPathFaults{Node: node.ID, Faults: paths[node.ID], IsCutOff: onFirst[node.ID].IsBlamed && !faults[node.ID].IsBlamed}
		// The loss of a peer that has shown the fault does not repair it.
		verdict.IsCutOff = verdict.IsCutOff || old.IsCutOff && !first.HasWorkingLink(node.ID)
		isWorse := verdict.IsCutOff && !old.IsCutOff || slices.ContainsFunc(verdict.Faults, func(f cairn.PathFault) bool {
			return !slices.Contains(old.Faults, f) && !slices.Contains(old.Faults, cairn.PathFault{Peer: f.Peer, IsSecond: f.IsSecond, IsBroken: true})
		})
		isBetter := !isWorse && (verdict.IsCutOff != old.IsCutOff || !slices.Equal(verdict.Faults, old.Faults))
		// A repaired node does not wait while another has lost the network, whose roles may need it.
		isNeeded := isAnyBlamed && old.IsCutOff && !onFirst[node.ID].IsBlamed && !verdict.IsCutOff
		isDue := j.pathVerdicts.hasLasted(verdictChange{node.ID, true}, isWorse || isNeeded, now, ttl/4)
		if hasImproved := j.pathVerdicts.hasLasted(verdictChange{node.ID, false}, isBetter, now, 5*ttl); !isDue && !hasImproved {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, ttl/2)
		_, err := n.applyLocally(attempt, verdict)
		cancel()
		if err != nil {
			n.config.Logger.Warn("node: cannot record the state of its networks", "node", node.Name, "error", err)
			return
		}
	}
}

// observePaths returns the faults that either end of a path reports, sorted, at the lower ID.
func (j *networkJudge) observePaths() map[cairn.NodeID][]cairn.PathFault {
	type path struct {
		low, high cairn.NodeID
		kind      reach.Path
	}
	isBroken, view := make(map[path]bool), j.node.View()
	for node := range view.Nodes() {
		report, age, _ := j.reports.latestReport(node.ID)
		for _, f := range report.paths {
			if age < j.node.config.Timing.Lease.TTL && view.Node(f.Peer) != nil {
				p := path{min(node.ID, f.Peer), max(node.ID, f.Peer), reach.First}
				if f.IsSecond {
					p.kind = reach.Second
				}
				isBroken[p] = isBroken[p] || f.IsBroken
			}
		}
	}
	faults := make(map[cairn.NodeID][]cairn.PathFault)
	for _, p := range slices.SortedFunc(maps.Keys(isBroken), func(a, b path) int { return cmp.Or(cmp.Compare(a.high, b.high), cmp.Compare(a.kind, b.kind)) }) {
		faults[p.low] = append(faults[p.low], cairn.PathFault{Peer: p.high, IsSecond: p.kind == reach.Second, IsBroken: isBroken[p]})
	}
	return faults
}

func pathFaultsToPB(faults []cairn.PathFault) (out []*peerv1.PathFault) {
	for _, f := range faults {
		out = append(out, &peerv1.PathFault{NodeId: string(f.Peer), IsSecond: f.IsSecond, IsBroken: f.IsBroken})
	}
	return out
}

func pathFaultsFromPB(faults []*peerv1.PathFault) (out []cairn.PathFault) {
	for _, f := range faults {
		out = append(out, cairn.PathFault{Peer: cairn.NodeID(f.GetNodeId()), IsSecond: f.GetIsSecond(), IsBroken: f.GetIsBroken()})
	}
	return out
}
