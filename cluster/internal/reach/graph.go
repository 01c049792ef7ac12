package reach

import (
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// Graph holds the observed links between running nodes. A link is broken, working or unknown.
type Graph struct {
	nodes   []cairn.NodeID
	broken  map[pair]bool         // false for a working link; unknown links are absent
	hasLost map[cairn.NodeID]bool // ends of the broken links
}

type pair [2]cairn.NodeID

func pairOf(a, b cairn.NodeID) pair { return pair{min(a, b), max(a, b)} }

// NewGraph combines the reports about the given nodes. A link is broken if either end reports
// that. Otherwise it works if a probe has succeeded within maxAge.
func NewGraph(nodes []cairn.NodeID, reports map[cairn.NodeID][]Link, maxAge time.Duration) Graph {
	g := Graph{nodes: slices.Sorted(slices.Values(nodes)), broken: make(map[pair]bool), hasLost: make(map[cairn.NodeID]bool)}
	for _, id := range nodes {
		for _, link := range reports[id] {
			if p := pairOf(id, link.Peer); link.IsBroken || link.SuccessAge < maxAge {
				g.broken[p] = g.broken[p] || link.IsBroken
			}
			if link.IsBroken {
				g.hasLost[id], g.hasLost[link.Peer] = true, true
			}
		}
	}
	return g
}

// WithBroken returns a copy of the graph in which the given links are broken too.
func (g Graph) WithBroken(links [][2]cairn.NodeID) Graph {
	g.broken, g.hasLost = maps.Clone(g.broken), maps.Clone(g.hasLost)
	for _, ends := range links {
		g.broken[pairOf(ends[0], ends[1])], g.hasLost[ends[0]], g.hasLost[ends[1]] = true, true, true
	}
	return g
}

// HasWorkingLink reports whether the node is known to reach another.
func (g Graph) HasWorkingLink(id cairn.NodeID) bool {
	return slices.ContainsFunc(g.nodes, func(other cairn.NodeID) bool { return g.works(id, other) })
}

func (g Graph) works(a, b cairn.NodeID) bool {
	isBroken, isKnown := g.broken[pairOf(a, b)]
	return isKnown && !isBroken
}

// lostPeers returns the nodes of among whose link to id is broken.
func (g Graph) lostPeers(id cairn.NodeID, among []cairn.NodeID) (lost []cairn.NodeID) {
	if !g.hasLost[id] { // This keeps the cost linear while the network is healthy.
		return nil
	}
	for _, other := range among {
		if g.broken[pairOf(id, other)] {
			lost = append(lost, other)
		}
	}
	return lost
}

// isAtFault reports whether id has lost two peers that reach each other and have lost fewer.
func (g Graph) isAtFault(id cairn.NodeID, among []cairn.NodeID) bool {
	lost := g.lostPeers(id, among)
	witnesses := slices.DeleteFunc(slices.Clone(lost), func(w cairn.NodeID) bool { return len(g.lostPeers(w, among)) >= len(lost) })
	return slices.ContainsFunc(witnesses, func(a cairn.NodeID) bool {
		return slices.ContainsFunc(witnesses, func(b cairn.NodeID) bool { return g.works(a, b) })
	})
}

// soundNodes returns the nodes that are not blamed. It blames the node with the most broken links
// first, and then disregards these links. It never blames half of the nodes or more.
func (g Graph) soundNodes() []cairn.NodeID {
	sound := slices.Clone(g.nodes)
	for {
		worst, most := -1, 0
		for i, id := range sound {
			if lost := len(g.lostPeers(id, sound)); lost > most && g.isAtFault(id, sound) {
				worst, most = i, lost
			}
		}
		if worst < 0 {
			return sound
		}
		if sound = slices.Delete(sound, worst, worst+1); 2*len(sound) <= len(g.nodes) {
			return g.nodes
		}
	}
}

// Blame returns the network faults by node. A faulty node lists the sound peers that it has lost. A
// broken link between two sound nodes is listed once, at the lower ID.
func (g Graph) Blame() map[cairn.NodeID]cairn.NetworkFault {
	faults, sound := make(map[cairn.NodeID]cairn.NetworkFault), g.soundNodes()
	for _, id := range g.nodes {
		fault, among := cairn.NetworkFault{IsBlamed: true}, sound
		if i := slices.Index(sound, id); i >= 0 {
			fault.IsBlamed, among = false, sound[i+1:]
		}
		if fault.Peers = g.lostPeers(id, among); len(fault.Peers) > 0 {
			faults[id] = fault
		}
	}
	return faults
}

// Successors returns the voters that are known to be fitter than the leader: they have lost no
// sound node, reach those that the leader has lost, and reach a majority of voters. A blamed node
// counts as lost only if it is needed.
func (g Graph) Successors(leader cairn.NodeID, voters, needed []cairn.NodeID) (fitter []cairn.NodeID) {
	sound := g.soundNodes()
	lost := g.lostPeers(leader, slices.Concat(sound, needed))
	if len(lost) == 0 {
		return nil
	}
	for _, id := range sound {
		misses := func(other cairn.NodeID) bool { return other != id && !g.works(id, other) }
		reached := slices.DeleteFunc(slices.Clone(voters), func(other cairn.NodeID) bool { return misses(other) || !slices.Contains(sound, other) })
		if id != leader && slices.Contains(voters, id) && len(g.lostPeers(id, sound)) == 0 && !slices.ContainsFunc(lost, misses) && len(reached) > len(voters)/2 {
			fitter = append(fitter, id)
		}
	}
	return fitter
}
