package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
	"github.com/cairn-storage/cairn/fsm"
)

// networkJudge is the leader's loop that turns probe results into committed network faults,
// isolation and stepdowns. Its times are multiples of the lease's TTL, so that patience scales them.
type networkJudge struct {
	*term
	// isSuccessor is true if another leader was there just before, so that the nodes that are up have
	// not just returned.
	isSuccessor bool

	alive        stopwatches[cairn.NodeID] // how long each node has been running
	verdicts     stopwatches[verdictChange]
	pathVerdicts stopwatches[verdictChange]
	unfit        stopwatches[cairn.NodeID] // how long each voter has been fitter than the leader
	stranded     stopwatches[cairn.NodeID] // how long each node that only the witness reaches has been needed more
}

// verdictChange says how the verdict on a node differs from its row.
type verdictChange struct {
	node    cairn.NodeID
	isWorse bool
}

// stopwatches measures for how long conditions have held without interruption.
type stopwatches[K comparable] map[K]time.Duration

// hasLasted records whether the condition holds now, and reports whether it has for the given time.
func (s stopwatches[K]) hasLasted(key K, holds bool, now, limit time.Duration) bool {
	if !holds {
		delete(s, key)
		return false
	}
	if _, isRunning := s[key]; !isRunning {
		s[key] = now
	}
	return now-s[key] >= limit
}

func (t *term) judgeNetwork(ctx context.Context) {
	j := &networkJudge{term: t, alive: stopwatches[cairn.NodeID]{}, verdicts: stopwatches[verdictChange]{}, unfit: stopwatches[cairn.NodeID]{}}
	j.stranded = stopwatches[cairn.NodeID]{}
	j.pathVerdicts = stopwatches[verdictChange]{}
	j.isSuccessor = time.Since(t.raft.LastContact()) < t.node.config.Timing.Lease.TTL
	runEvery(ctx, t.node.config.Timing.Heartbeat, func() {
		graph := j.observe()
		faults := graph.Blame()
		j.commitFaults(ctx, faults)
		j.judgePaths(ctx, graph, faults)
		t.updateIsolation()
		j.stepDownIfUnfit(ctx, graph, faults[t.node.identity.Node].IsBlamed)
	})
}

// observe returns the links between the nodes that run. A dead node is merely down. One that has
// just returned is left out until its peers have probed it again.
func (j *networkJudge) observe() reach.Graph {
	ttl, view := j.node.config.Timing.Lease.TTL, j.node.View()
	reports, isAlive := make(map[cairn.NodeID][]reach.Link), make(map[cairn.NodeID]bool)
	for node := range view.Nodes() {
		if report, age, ok := j.reports.latestReport(node.ID); ok && age < ttl/2 {
			reports[node.ID], isAlive[node.ID] = report.links, true
			for _, link := range report.links {
				isAlive[link.Peer] = isAlive[link.Peer] || link.IsAlive
			}
		}
	}
	var running []cairn.NodeID
	now, settle := j.node.config.Clock(), 3*ttl/2
	for node := range view.Nodes() {
		if j.isSuccessor && now-j.startedAt < ttl/2 && node.State == cairn.NodeUp {
			j.alive[node.ID] = now - settle
		}
		if j.alive.hasLasted(node.ID, isAlive[node.ID], now, settle) {
			running = append(running, node.ID)
		}
	}
	return reach.NewGraph(running, reports, ttl)
}

// commitFaults commits the verdicts that have lasted. A link waits longer than a node, whose links
// fail one by one. A recovery waits longest, so that an intermittent fault does not flap.
func (j *networkJudge) commitFaults(ctx context.Context, faults map[cairn.NodeID]cairn.NetworkFault) {
	n, ttl := j.node, j.node.config.Timing.Lease.TTL
	if n.View().CommandVersion() < fsm.NetworkFaultsVersion {
		return
	}
	for node := range n.View().Nodes() {
		old, fault, now := node.Network, faults[node.ID], n.config.Clock()
		hasNewPeer := slices.ContainsFunc(fault.Peers, func(id cairn.NodeID) bool { return !slices.Contains(old.Peers, id) })
		isWorse := fault.IsBlamed && !old.IsBlamed || fault.IsBlamed == old.IsBlamed && hasNewPeer
		_, isAlive := j.alive[node.ID] // Silence does not clear a node of blame.
		isBetter := !isWorse && !fault.Equal(old) && (isAlive || !old.IsBlamed)
		delay := 2 * ttl
		if fault.IsBlamed {
			delay = ttl / 2
		}
		hasWorsened := j.verdicts.hasLasted(verdictChange{node.ID, true}, isWorse, now, delay)
		if hasImproved := j.verdicts.hasLasted(verdictChange{node.ID, false}, isBetter, now, 5*ttl); !hasWorsened && !hasImproved {
			continue
		}
		// The timeout is short, because an unfit leader may be unable to commit.
		attempt, cancel := context.WithTimeout(ctx, ttl/2)
		_, err := n.applyLocally(attempt, &fsm.SetNetworkFault{Node: node.ID, Peers: fault.Peers, IsBlamed: fault.IsBlamed})
		cancel()
		if err != nil {
			n.config.Logger.Warn("node: cannot record the state of its network", "node", node.Name, "error", err)
			return
		}
	}
}

func (j *networkJudge) stepDownIfUnfit(ctx context.Context, graph reach.Graph, isBlamed bool) {
	n, ttl := j.node, j.node.config.Timing.Lease.TTL
	if unheard := j.unheardMajority(2 * ttl); unheard != nil {
		j.stepDown(ctx, unheard, true, "most voters respond to it, but their heartbeats do not arrive")
		return
	}
	voters := n.voterIDs()
	successors := graph.Successors(n.identity.Node, voters, nil)
	if len(successors) == 0 {
		successors = graph.Successors(n.identity.Node, voters, neededNodes(n.View()))
	}
	fitter := slices.DeleteFunc(voters, func(id cairn.NodeID) bool {
		return !j.unfit.hasLasted(id, slices.Contains(successors, id), n.config.Clock(), ttl/2)
	})
	if j.relayLeadershipIfStranded(ctx, fitter) {
		return
	}
	j.stepDown(ctx, fitter, isBlamed, "another voter reaches nodes that it does not")
}
