package policy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// Outage is a share whose active replica is lost, and is fenced before the failover.
type Outage struct {
	Share    *cairn.Share
	Standbys []Candidate
	// LastWrite is the latest time at which the active replica may have accepted a write.
	LastWrite time.Time
}

// CanFailOverTo reports whether a failover would consider the standby. An asynchronous one must then
// report its sync point.
func CanFailOverTo(v *fsm.View, c Candidate) bool {
	if set := v.MirrorSet(c.Row.Share); set != nil {
		return c.Grade() < fitness.Unfit && c.hasAllWrites(set)
	}
	return c.Grade() < fitness.Unfit && (c.IsInSync() || c.IsComplete() && v.MayTakeOverUnsynced(c.Row))
}

// hasAllWrites is false for a faulty mirror, which could neither serve nor hand back to the old primary.
func (c Candidate) hasAllWrites(set *cairn.MirrorSet) bool {
	return set.CanTakeOver(c.Row.ID) && c.IsComplete() && c.Row.Have.Fault.Healthy()
}

// classifyMirrors prefers members, which need not catch up with each other.
func classifyMirrors(set *cairn.MirrorSet, mirrors []Candidate) []Candidate {
	for i, c := range mirrors {
		if !slices.Contains(set.Members, c.Row.ID) {
			mirrors[i].dataClass = 1
		}
	}
	return mirrors
}

// classifySyncPoints returns the standbys that have a sync point, and prefers the newer ones. Standbys
// with the same sync point have the same data, so the latest AsOf among them applies to all.
func classifySyncPoints(standbys []Candidate) []Candidate {
	known := filter(standbys, func(c Candidate) bool { return c.SyncPoint != "" })
	for i := range known {
		for _, other := range standbys {
			if other.SyncPoint > known[i].SyncPoint {
				known[i].dataClass++
			} else if other.SyncPoint == known[i].SyncPoint && other.AsOf.After(known[i].AsOf) {
				known[i].AsOf = other.AsOf
			}
		}
	}
	return known
}

// LossAt returns the time span of writes until lastWrite that an asynchronous standby may lack.
func (c Candidate) LossAt(lastWrite time.Time) time.Duration { return max(0, lastWrite.Sub(c.AsOf)) }

// safeStandbys returns the standbys that lose no more than the type permits, the best first. If there
// are none, the choice has the reason.
func (p Roles) safeStandbys(o Outage) ([]Candidate, Choice) {
	const causeNotInSync = "no replica is in sync on a node that is up"
	t, set := p.View.Type(o.Share.Type), p.View.MirrorSet(o.Share.ID)
	able := filter(o.Standbys, func(c Candidate) bool { return CanFailOverTo(p.View, c) })
	lacks := func(cause, what string) Choice {
		return Choice{Cause: cause, Text: causeNoCandidate + ": " + Describe(o.Standbys, what)}
	}
	switch {
	case t.Failover != cairn.FailoverAuto:
		return nil, Choice{Cause: "the type leaves failover to an operator", Text: fmt.Sprintf("type %s leaves failover to an operator", t.Name)}
	case set != nil && o.Share.Restored != 0:
		return nil, Choice{Text: "its replicas have yet to be compared after the recovery of the cluster"}
	case set != nil && len(able) == 0:
		return nil, lacks(causeNotInSync, "has no complete mirror")
	case set != nil:
		return p.rank(o.Share, classifyMirrors(set, able)), Choice{}
	case len(able) == 0:
		return nil, lacks(causeNotInSync, "has no sync point")
	}
	returned := p.best(classifySyncPoints(filter(able, func(c Candidate) bool { return p.View.IsBackFromAbsence(c.Row) })))
	if able = p.rank(o.Share, p.withKnownData(o, able)); len(able) == 0 && returned != nil {
		return nil, p.losesTooMuch(o, *returned, fmt.Sprintf("it is out_of_sync, and may lose only %s unless type %s has a max_rpo", p.scaled(maxAvoidableLoss), t.Name))
	} else if len(able) == 0 {
		return nil, lacks("no candidate reported a sync point", "has no sync point")
	}
	limit := time.Duration(t.MaxRPO)
	if safe := filter(able, func(c Candidate) bool { return limit == 0 || p.loss(o, c) <= limit }); len(safe) > 0 {
		return safe, Choice{}
	}
	return nil, p.losesTooMuch(o, able[0], fmt.Sprintf("type %s allows %s", t.Name, limit))
}

func (p Roles) losesTooMuch(o Outage, best Candidate, limit string) Choice {
	return Choice{Cause: "more would be lost than the type allows", Text: fmt.Sprintf(
		"node %s would take over without the last %s of writes, but %s", best.Node.Name, roundDuration(p.loss(o, best)), limit)}
}

// FailOver returns a choice for each outage. No budget delays a failover. It counts the load itself,
// and spreads the shares over their equally good standbys.
func (p Roles) FailOver(outages []Outage) []Choice {
	p = p.forOutages(outages)
	choices, safe := make([]Choice, len(outages)), make([][]Candidate, len(outages))
	for i, o := range outages {
		safe[i], choices[i] = p.safeStandbys(o)
		safe[i] = filter(safe[i], func(c Candidate) bool { return c.Grade() <= max(safe[i][0].Grade(), fitness.Avoid) })
	}
	nodes := p.chooseServerNodes(outages, safe)
	for _, i := range p.spreadingOrder(outages, safe) {
		o := outages[i]
		ranked := p.rank(o.Share, safe[i])
		// A share that cannot go with its server still fails over, and is reunited with it later.
		to := &ranked[max(0, slices.IndexFunc(ranked, func(c Candidate) bool { return c.Node.ID == nodes[o.Share.Server] }))]
		if choices[i] = p.waitForBlamedNode(o, p.estimateLoss(o, to)); choices[i].To != nil {
			p.assign(o.Share, to.Node.ID)
		}
	}
	return choices
}

// estimateLoss returns the choice of a standby, with what a failover to it may lose.
func (p Roles) estimateLoss(o Outage, to *Candidate) Choice {
	c := Choice{To: to}
	if p.View.MirrorSet(o.Share.ID) != nil {
		return c
	}
	if p.Downtime != nil {
		from := to.AsOf
		if since := time.Unix(0, o.Share.AutoFailoverSince); since.After(from) {
			from = since
		}
		c.Downtime = p.Downtime(p.View.Replica(o.Share.Active).Pool, from, o.LastWrite)
	}
	c.Loss = to.LossAt(o.LastWrite) - c.Downtime
	return c
}

func (p Roles) loss(o Outage, c Candidate) time.Duration { return p.estimateLoss(o, &c).Loss }

// chooseServerNodes returns the node to which the shares of each share server go. That is the server's
// node if the server has already left with other shares. Otherwise it is the node that can take over
// the most shares, then loses the least, and then has the lowest load.
func (p Roles) chooseServerNodes(outages []Outage, safe [][]Candidate) map[cairn.ShareServerID]cairn.NodeID {
	type tally struct {
		shares  int
		loss    time.Duration
		defects fitness.Defects
	}
	tallies := make(map[cairn.ShareServerID]map[cairn.NodeID]tally)
	for i, o := range outages {
		if o.Share.Server == "" || len(safe[i]) == 0 {
			continue
		}
		if tallies[o.Share.Server] == nil {
			tallies[o.Share.Server] = make(map[cairn.NodeID]tally)
		}
		for _, c := range safe[i] {
			sum := tallies[o.Share.Server][c.Node.ID]
			tallies[o.Share.Server][c.Node.ID] = tally{sum.shares + 1, sum.loss + p.loss(o, c), sum.defects | c.defects}
		}
	}
	targets, load := make(map[cairn.ShareServerID]cairn.NodeID), maps.Clone(p.Load)
	for _, server := range slices.Sorted(maps.Keys(tallies)) {
		nodes := tallies[server]
		if targets[server] = p.View.ShareServer(server).Node; nodes[targets[server]].shares == 0 {
			targets[server] = slices.MinFunc(slices.Collect(maps.Keys(nodes)), func(a, b cairn.NodeID) int {
				x, y := nodes[a], nodes[b]
				return cmp.Or(y.shares-x.shares, cmp.Compare(x.loss, y.loss), cmp.Compare(x.defects, y.defects), load[a]-load[b], cmp.Compare(a, b))
			})
		}
		load[targets[server]] += nodes[targets[server]].shares
	}
	return targets
}

// waitForBlamedNode lets a share wait for its node instead of failing over to a standby that has long
// been behind. The leader marks a blamed node down although it still serves, and lets it return if it
// can. A share of a share server must follow the server's other shares.
func (p Roles) waitForBlamedNode(o Outage, c Choice) Choice {
	node := p.View.Node(p.View.Replica(o.Share.Active).Node)
	if !node.Network.IsBlamed || node.State != cairn.NodeDown || o.Share.Server != "" || c.Loss <= p.scaled(maxAvoidableLoss) || p.Now.Sub(o.LastWrite) >= p.scaled(blamedNodeWait) {
		return c
	}
	return c.waits("", fmt.Sprintf("a failover would lose the last %s of writes, and node %s may still return", roundDuration(c.Loss), node.Name))
}

// Failover returns the automatic or forced failover to To. The caller adds how the active replica is fenced.
func (c Choice) Failover(from *cairn.Replica) fsm.Failover {
	return fsm.Failover{Share: from.Share, Replica: c.To.Row.ID, Epoch: from.Epoch, Snapshot: c.To.SyncPoint, Window: int64(c.Loss + c.Downtime), Downtime: int64(c.Downtime)}
}

// ForcedMirror returns the best mirror with all flushed writes, or nil. Force accepts any grade.
func (p Roles) ForcedMirror(set *cairn.MirrorSet, standbys []Candidate) *Candidate {
	return p.best(classifyMirrors(set, filter(standbys, func(c Candidate) bool { return c.hasAllWrites(set) })))
}

// ForcedStandby returns the best of the standbys with the newest sync point, or nil.
func (p Roles) ForcedStandby(standbys []Candidate) *Candidate {
	return p.best(filter(classifySyncPoints(standbys), func(c Candidate) bool { return c.dataClass == 0 }))
}

// roundDuration rounds d for display.
func roundDuration(d time.Duration) time.Duration {
	if d > 10*time.Second {
		return d.Round(time.Second)
	}
	return d.Round(time.Millisecond)
}
