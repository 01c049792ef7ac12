package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// clusterState models the rules of fsm/mirrors.go. Each node has the state of its replica.
type clusterState struct {
	term, version, losses uint64
	storedTerm            uint64
	needsRescan           bool
	active                *node
	wantedSnapshots       []cairn.SnapshotID
	available             map[cairn.SnapshotID]bool
	wantedSize            int64
	// revertTo is set until a revert has reached MinCopies members.
	revertTo     cairn.SnapshotID
	mustRevert   bool   // whether the active replica has yet to revert
	firstLeased  uint64 // the lowest term whose primary can have a lease
	firstValid   uint64 // the lowest term whose data no revert has replaced
	lastComplete uint64 // the newest version with MinCopies members
	changed      chan struct{}
}

func (n *node) canTakeOver() bool { return n.isMember || n.isEligible }

func (w *world) memberCount() (count int) {
	for _, n := range w.nodes {
		if n.isMember {
			count++
		}
	}
	return count
}

func (w *world) isAdmissible(n *node) bool {
	return n.isUp && !n.isAsync && !slices.ContainsFunc(w.wantedSnapshots, func(id cairn.SnapshotID) bool {
		return w.available[id] && n.snapshots[id] == nil
	})
}

func (w *world) setFor(primary *node) Set {
	s := Set{
		Term: w.term, Version: w.version, MinCopies: w.minCopies, Losses: w.losses, NeedsRescan: w.needsRescan,
		Snapshots: slices.Clone(w.wantedSnapshots), StoredTerm: w.storedTerm, RevertedTo: w.revertTo,
	}
	for _, n := range w.nodes {
		if n != primary {
			s.Peers = append(s.Peers, Peer{
				Replica: n.id, IsMember: n.isMember, IsEligible: n.isEligible, WasMember: n.wasEjected && !n.isMember,
				IsReady: n.isUp, IsAdmissible: w.isAdmissible(n), IsAsync: n.isAsync,
			})
		}
	}
	return s
}

// commit ends a command that has changed the set.
func (w *world) commit() {
	w.version++
	isComplete := w.memberCount() >= w.minCopies
	var members, eligible []cairn.ReplicaID
	for _, n := range w.nodes {
		if n.isEligible = n.isEligible && !n.isMember && !isComplete; n.isEligible {
			eligible = append(eligible, n.id)
		} else if n.isMember {
			members = append(members, n.id)
		}
	}
	if isComplete {
		w.lastComplete = w.version
		if !w.needsRescan {
			w.revertTo = ""
		}
	}
	w.logf("term %d, version %d: primary %s, members %v, eligible %v, losses %d", w.term, w.version, w.active.id, members, eligible, w.losses)
	w.checkDisks()
	w.publish()
}

// publish wakes everything that watches the cluster.
func (w *world) publish() {
	for _, id := range w.wantedSnapshots {
		w.available[id] = w.available[id] || !slices.ContainsFunc(w.nodes, func(n *node) bool { return n.isMember && n.snapshots[id] == nil })
	}
	close(w.changed)
	w.changed = make(chan struct{})
}

func (n *node) eject() { n.isMember, n.isEligible, n.wasEjected = false, n.canTakeOver(), true }

func (w *world) ejectMirrors() {
	for _, n := range w.nodes {
		if n != w.active {
			n.eject()
		}
	}
}

// markDown ends a node's lease. A node that is active stays a member until a failover.
func (w *world) markDown(n *node) {
	w.logf("%s: is marked down", n.id)
	n.isUp = false
	if n.isMember && n != w.active {
		n.eject()
		w.commit()
	}
	w.publish()
}

// failOver replaces an active replica whose node is down, if it can.
func (w *world) failOver(to *node) {
	if !w.active.isUp && to.isUp && to.canTakeOver() {
		w.firstLeased = w.term + 1
		w.counts["failovers"]++
		w.switchActive(to)
	}
}

func (w *world) switchActive(to *node) {
	w.wantedSnapshots = slices.DeleteFunc(w.wantedSnapshots, func(id cairn.SnapshotID) bool { return to.snapshots[id] == nil })
	from, wasMember := w.active, to.isMember
	w.active, to.isMember = to, true
	w.term++
	if !w.isAdmissible(from) {
		from.eject()
	}
	if w.revertTo != "" {
		w.needsRescan, w.mustRevert = true, true
	}
	if !wasMember || w.revertTo != "" {
		w.ejectMirrors()
	}
	w.commit()
}

// revert starts to revert the volume, if every replica that could take over has the snapshot.
func (w *world) revert(id cairn.SnapshotID) {
	if w.revertTo != "" || !w.available[id] || slices.ContainsFunc(w.nodes, func(n *node) bool { return n.canTakeOver() && n.snapshots[id] == nil }) {
		return
	}
	w.logf("revert to %s", id)
	w.counts["reverts"]++
	w.wantedSnapshots = w.wantedSnapshots[:slices.Index(w.wantedSnapshots, id)+1]
	w.term++
	w.revertTo, w.mustRevert, w.needsRescan, w.firstLeased, w.firstValid = id, true, true, w.term, w.term
	w.resetHistory(id)
	w.ejectMirrors()
	w.commit()
}

func (w *world) deleteSnapshot(id cairn.SnapshotID) {
	if id == w.revertTo {
		return
	}
	w.wantedSnapshots = slices.DeleteFunc(w.wantedSnapshots, func(other cairn.SnapshotID) bool { return other == id })
	for _, n := range w.nodes {
		delete(n.snapshots, id)
	}
	w.publish()
}

// propose commits a command. While the node is isolated, the command commits late or never, and
// the caller gets an error.
func (p *process) propose(ctx context.Context, command func() error) (set Set, err error) {
	// Proposals are rare, so each takes several steps at which a fault can strike.
	for range 6 {
		p.delay(p.raftDelay / 6)
	}
	p.mu.Lock()
	switch {
	case p.isDead || ctx.Err() != nil:
		err = errDead
	case time.Now().Before(p.isolatedUntil):
		if err = cairn.ErrTimeout; p.rng.IntN(2) == 0 {
			delay := p.randomDuration()
			p.tasks.Go(func() {
				sleep(p.world.ctx, delay)
				defer p.lock()()
				_ = command() // The proposer has given up on the result.
			})
		}
		p.sleepUnlocked(ctx, p.randomDelay(time.Second))
	default:
		err = command()
		set = p.setFor(p.node)
	}
	p.mu.Unlock()
	p.delay(p.raftDelay)
	return set, err
}

func (p *process) Claim(ctx context.Context) (Set, error) {
	p.mu.Lock()
	term := p.term
	p.mu.Unlock()
	return p.propose(ctx, func() error {
		if p.active != p.node || p.mustRevert || term < p.firstLeased {
			return cairn.ErrStale
		}
		p.term++
		p.commit()
		return nil
	})
}

func (p *process) Change(ctx context.Context, c Change) (Set, error) {
	return p.propose(ctx, func() error {
		switch {
		case p.active != p.node || c.Version != p.version:
		case c.Successor == "":
			p.changeMembers(c)
		case p.nodeOf(c.Successor).isUp && p.nodeOf(c.Successor).canTakeOver():
			p.counts["handovers"]++
			p.switchActive(p.nodeOf(c.Successor))
		}
		return nil
	})
}

// ChooseSuccessor prefers a member, as the policy does.
func (p *process) ChooseSuccessor(ids []cairn.ReplicaID, isCutOff bool) cairn.ReplicaID {
	defer p.lock()()
	if len(ids) == 0 || isCutOff && p.retainsCutOffPrimary {
		return ""
	}
	return ids[max(0, slices.IndexFunc(ids, func(id cairn.ReplicaID) bool { return p.nodeOf(id).isMember }))]
}

func (w *world) changeMembers(c Change) {
	for _, id := range c.Mirrors {
		if n := w.nodeOf(id); !n.isMember && !w.isAdmissible(n) {
			return
		}
	}
	if c.IsLoss {
		w.recordLoss()
		w.losses++
	}
	w.needsRescan = w.needsRescan && !c.IsRescanned
	if 1+len(c.Mirrors) >= w.minCopies {
		w.storedTerm = w.term
	}
	for _, n := range w.nodes {
		switch {
		case slices.Contains(c.Mirrors, n.id):
			n.isMember = true
		case n.id == c.Disqualify:
			w.counts["disqualifications"]++
			n.isEligible = false
		case n.isMember && n != w.active:
			w.logf("%s: is ejected: %s", n.id, c.Reason)
			w.counts["ejections"]++
			n.eject()
		}
	}
	w.commit()
}
