package fsm

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// TestRandomCommandsKeepMirrorInvariants applies the proposals of a primary, and the commands of
// TestRandomCommandsKeepInvariants, to a synchronous volume. At the end, all operations must finish
// once the nodes are healthy.
func TestRandomCommandsKeepMirrorInvariants(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		h := &history{T: t, a: newThreeNodeMachine(t), focus: "m1", rng: rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "choices"), 0))}
		h.createMirroredVolume()
		for h.n = 1; h.n <= 200; h.n++ {
			before, c := h.a.View(), h.randomMirrorCommand()
			meta := Meta{At: int64(h.n + 1)}
			if op := c.opCode(); op == OpRetypeShare || op == OpAddReplica {
				meta.Task = cairn.TaskID(h.uniqueID("request-"))
			}
			err := tryApply(t, h.a, meta, c).Err
			if err != nil {
				continue
			}
			t.Logf("%d %T %+v", h.n, c, c)
			after := h.a.View()
			checkMirrorInvariants(t, after)
			checkReplicaInvariants(t, after)
			checkDivergedDataIsPreserved(t, before, after)
			change := mirrorChange{t, before, after, getRow(before.mirrorSets, string(h.focus)), getRow(after.mirrorSets, string(h.focus)), c}
			if change.old != nil && change.now != nil {
				change.checkConversion()
			}
			if before.MirrorSet(h.focus) != nil && after.MirrorSet(h.focus) != nil {
				change.checkCounters()
				change.checkMembership()
				change.checkTakeover()
			}
			if t.Failed() {
				t.FailNow()
			}
		}
		checkMachineInvariants(t, h.a)
		if !canAllSetsFill(h.a.View()) {
			return
		}
		// A recovery retains one replica on each node, which may be an asynchronous one.
		share := h.a.View().Share(h.focus)
		wasRecovering := share != nil && share.Restored != 0
		if convergeHealthyNodes(t, h.a); !wasRecovering || canAllSetsFill(h.a.View()) {
			checkNoOperationIsPending(t, h.a.View())
		}
	})
}

// createMirroredVolume creates the volume h.focus with two or three replicas. It usually also makes
// the volume available, with a snapshot.
func (h *history) createMirroredVolume() {
	pools := []cairn.PoolID{"n1/fast", "n2/fast", "n3/fast"}[:min(3, 2+h.rng.IntN(3))]
	mustApply(h, h.a, &CreateType{cairn.ShareType{
		Name: "sync", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Failover: cairn.FailoverAuto, Snapshots: true, Clone: true, Revert: true,
		Specs: map[string]string{cairn.SpecMinCopies: h.pickOne("1", "2", "2", fmt.Sprint(len(pools)))},
	}})
	mustApply(h, h.a, &CreateType{cairn.ShareType{
		Name: "sync2", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Failover: cairn.FailoverAuto, Snapshots: true, Clone: true, Revert: true,
		Specs: map[string]string{cairn.SpecMinCopies: h.pickOne("1", "2", "3")},
	}})
	mustApply(h, h.a, &CreateType{cairn.ShareType{Name: "single", Format: cairn.FormatBlock, Snapshots: true, Clone: true, Revert: true}})
	c := newCreateShareCommand(string(h.focus), 1<<30)
	c.Share.Type, c.Share.Format, c.Share.Protocol, c.Replicas = "sync", cairn.FormatBlock, cairn.ProtocolNBD, nil
	for i, pool := range pools {
		c.Replicas = append(c.Replicas, Placement{cairn.ReplicaID(fmt.Sprint("r-m1-", i+1)), pool})
	}
	mustApply(h, h.a, c)
	if h.withProbability(10) {
		return
	}
	reportReplicas(h, h.a, 1)
	admitMirrors(h, h.a)
	reportReplicas(h, h.a, 1)
	mustApply(h, h.a, &CreateSnapshot{cairn.Snapshot{ID: "p1", Share: h.focus, Name: "first"}})
	reportReplicas(h, h.a, 1)
	if h.withProbability(50) {
		mustApply(h, h.a, &UpdateGroup{ID: "g1", Add: []cairn.ShareID{h.focus}})
	}
}

func (h *history) randomMirrorCommand() Command {
	v := h.a.View()
	share, set := v.Share(h.focus), v.MirrorSet(h.focus)
	switch {
	case share != nil && (set == nil && h.withProbability(25) || h.withProbability(4)):
		return h.randomConversionCommand(share)
	case share != nil && share.Restored != 0 && h.withProbability(30):
		found := h.randomMirrorPlacement()
		orphan := OrphanedReplica{Replica: found.ID, Share: h.focus, Epoch: share.Recovery.Epoch, IsAsync: h.withProbability(20)}
		return &ReportPoolSearch{Pool: found.Pool, Orphans: []OrphanedReplica{orphan}[:h.rng.IntN(2)]}
	case set == nil || h.withProbability(40):
		return h.randomCommand()
	}
	primary, other := v.Replica(share.Active), h.randomReplica(h.focus)
	c := newAdmission(v, set)
	switch n := h.rng.IntN(100); {
	case n < 35 && v.Replica(other) != nil:
		return newReportOfDesiredState(v, v.Replica(other))
	case n < 42:
		return &SetNodeState{Node: cairn.NodeID(h.pickOne("n1", "n2", "n3")), State: cairn.NodeState(h.pickOne("up", "up", "down"))}
	case n < 45:
		return &RevertShare{ID: h.focus, Snapshot: h.randomSnapshot(), Task: cairn.TaskID(h.uniqueID("t"))}
	case n < 48:
		return &ClaimMirrors{Node: primary.Node, Replica: primary.ID, Epoch: primary.Epoch}
	case n < 51:
		return h.randomMoveCommand()
	case n < 56:
		c.Successor = other
	case n < 66:
		c.Mirrors = slices.DeleteFunc(c.Mirrors, func(cairn.ReplicaID) bool { return h.withProbability(60) })
		c.Disqualify, c.IsLoss = h.randomReplica(h.focus), h.withProbability(20)
	case n < 70:
		c.Mirrors = append(c.Mirrors, other)
	case n < 74:
		c.Version--
	case n < 80:
		return h.randomScrubCommand(v, primary)
	case n < 83:
		return &AddReplica{Share: h.focus, Replica: h.randomMirrorPlacement(), IsAsync: true}
	case n < 84:
		overwrite := &OverwriteVolume{Share: h.focus, Task: cairn.TaskID(h.uniqueID("t")), Repository: "offsite", Backup: "b1", Size: 1}
		if h.withProbability(50) {
			overwrite.SnapshotName = h.uniqueID("p")
			overwrite.Snapshot = cairn.SnapshotID(overwrite.SnapshotName)
		}
		return overwrite
	case n < 86:
		f := Failover{Share: h.focus, Replica: other, Epoch: primary.Epoch, Snapshot: "sync-1", Forced: true}
		return &FailoverShares{Failovers: []Failover{f}}
	}
	return c
}

func (h *history) randomMirrorPlacement() Placement {
	return Placement{cairn.ReplicaID(h.uniqueID("r-m1-x")), cairn.PoolID(h.pickOne("n1/fast", "n2/fast", "n3/fast"))}
}

// randomConversionCommand returns a retype, or the report that the next one may be waiting for.
func (h *history) randomConversionCommand(share *cairn.Share) Command {
	if h.withProbability(30) {
		return newReportOfDesiredState(h.a.View(), h.a.View().Replica(share.Active))
	}
	c := &RetypeShare{Share: share.ID, Type: h.pickOne("sync", "sync2", "sync", "sync2", "disks", "single")}
	if h.withProbability(40) {
		c.Mirrors = &[]Placement{h.randomMirrorPlacement()}
	}
	return c
}

// newAdmission returns the next proposal of a primary whose mirrors have all caught up.
func newAdmission(v *View, set *cairn.MirrorSet) *ChangeMirrors {
	primary := v.Replica(v.Share(set.Share).Active)
	c := &ChangeMirrors{Node: primary.Node, Replica: primary.ID, Version: set.Version, IsRescanned: set.NeedsRescan}
	for r := range v.ReplicasOf(set.Share) {
		if r.State == cairn.ReplicaInSync || r.State == cairn.ReplicaOutOfSync && !set.NeedsRescan && v.CanAdmit(r) {
			c.Mirrors = append(c.Mirrors, r.ID)
		}
	}
	return c
}

// admitMirrors lets each primary make its next proposal, and reports whether any had one.
func admitMirrors(t rapid.TB, m *Machine) (hasProposed bool) {
	for set := range scanRows(m.View().mirrorSets, "") {
		v := m.View()
		if c := newAdmission(v, set); !set.IsEnded && v.CanLead(v.Replica(c.Replica)) && (c.IsRescanned || len(c.Mirrors) >= len(set.Members)) {
			mustApply(t, m, c)
			hasProposed = true
		}
	}
	return hasProposed
}

// canAllSetsFill returns false if a volume waits for an operator to add a replica.
func canAllSetsFill(v *View) bool {
	for set := range scanRows(v.mirrorSets, "") {
		move := v.Move(set.Share)
		stays := func(r *cairn.Replica) bool {
			return r.Want.Presence == cairn.Present && (!move.Running() || r.ID != move.From)
		}
		if v.Share(set.Share).Status != cairn.StatusDeleting && v.countNodes(set.Share, stays) < max(set.MinCopies, set.TargetCopies) {
			return false
		}
	}
	return true
}

// checkMirrorInvariants verifies that each set matches the rows of its volume.
// checkReplicaInvariants verifies that the members have all snapshots.
func checkMirrorInvariants(t rapid.TB, v *View) {
	t.Helper()
	for set := range scanRows(v.mirrorSets, "") {
		share := v.Share(set.Share)
		if share == nil {
			t.Errorf("%s: has outlived its share", renderMirrorSet(set))
			continue
		}
		if set.IsEnded != (v.EffectiveType(share, v.Type(share.Type)).Replication != cairn.ReplicationSync) && !share.Deleted() {
			t.Errorf("%s: does not match type %s", renderMirrorSet(set), share.Type)
		}
		if set.IsEnded {
			continue
		}
		var members []cairn.ReplicaID
		nodes := make(map[cairn.NodeID]bool)
		for r := range v.ReplicasOf(share.ID) {
			if r.ID == share.Active || r.State == cairn.ReplicaInSync {
				members, nodes[r.Node] = append(members, r.ID), true
			}
			if task := v.Task(share.ID); r.Want.SyncTo != "" || r.Want.Back != (cairn.Divergence{}) || r.Want.Keep.Base != "" ||
				r.Want.Revert != "" && (!task.Running() || task.Snapshot != r.Want.Revert) && set.Losses == 0 {
				t.Errorf("replica %s: refers to a sync point: %+v", r.ID, r.Want)
			}
		}
		slices.Sort(members)
		isInvalid := func(id cairn.ReplicaID) bool {
			r := v.Replica(id)
			return r == nil || r.State != cairn.ReplicaOutOfSync || r.Want.Presence != cairn.Present || r.Have.Presence != cairn.Present || r.Want.Keep != (cairn.Divergence{}) && share.Restored == 0
		}
		switch active := v.Replica(share.Active); {
		case !slices.Equal(set.Members, members) || set.Epoch != active.Epoch:
			t.Errorf("%s: want members %v and epoch %d", renderMirrorSet(set), members, active.Epoch)
		case set.HasEnoughCopies() && len(set.Eligible) > 0 || slices.ContainsFunc(set.Eligible, isInvalid):
			t.Errorf("%s: has a replica that must not be eligible", renderMirrorSet(set))
		case set.HasEnoughCopies() != (int64(len(nodes)) >= set.MinCopies) || set.HasEnoughCopies() != (set.BlockedAt == 0):
			t.Errorf("%s: has members on %d nodes", renderMirrorSet(set), len(nodes))
		case set.NeedsRescan && len(members) > 1 || active.Want.Revert != "" && !active.Want.CheckOnly && !set.NeedsRescan:
			t.Errorf("%s: the primary's data may differ from the members': %+v", renderMirrorSet(set), active.Want)
		}
	}
}

// mirrorChange is the effect of one command on a synchronous volume.
type mirrorChange struct {
	rapid.TB
	before, after *View
	old, now      *cairn.MirrorSet
	command       Command
}

func (c mirrorChange) fail(problem string) {
	c.Errorf("%T: %s\nbefore: %s\nafter: %s", c.command, problem, renderMirrorSet(c.old), renderMirrorSet(c.now))
}

func (c mirrorChange) primaries() (old, now cairn.ReplicaID) {
	return c.before.Share(c.old.Share).Active, c.after.Share(c.old.Share).Active
}

func (c mirrorChange) checkCounters() {
	from, to := c.primaries()
	hasChanged := c.now.Term != c.old.Term || !slices.Equal(c.now.Members, c.old.Members) || !slices.Equal(c.now.Eligible, c.old.Eligible)
	switch {
	case c.now.Version < c.old.Version || c.now.Term < c.old.Term || c.now.Losses < c.old.Losses:
		c.fail("a counter has decreased")
	case hasChanged && c.now.Version == c.old.Version:
		c.fail("the set has changed within a version")
	case (from != to || c.now.Epoch != c.old.Epoch) && c.now.Term == c.old.Term:
		c.fail("the primary or epoch has changed within a term")
	}
	for rule := range c.after.RulesOf(c.old.Share, "") {
		if c.now.Losses > c.old.Losses && (!rule.State.Denied() && !rule.ReplaysWrites || c.after.Replica(to).Settled()) {
			c.fail("a host may stay attached after a loss")
		}
	}
}

// checkConversion verifies that a retype neither repeats a term nor makes hosts wait.
func (c mirrorChange) checkConversion() {
	_, isRetype := c.command.(*RetypeShare)
	switch {
	case c.old.IsEnded && !c.now.IsEnded && (c.old.IsClosing || c.now.Term <= c.old.Term || c.now.Losses == c.old.Losses || !c.now.NeedsRescan || len(c.now.Members) > 1):
		c.fail("a new set continues the old one")
	case (isRetype || c.now.MinCopies > c.old.MinCopies) && c.old.HasEnoughCopies() && !c.now.HasEnoughCopies():
		c.fail("a conversion blocks hosts")
	case c.now.MinCopies != c.old.MinCopies && c.now.Version == c.old.Version:
		c.fail("MinCopies has changed within a version")
	case c.now.MinCopies < c.old.MinCopies && !isRetype:
		c.fail("MinCopies has decreased")
	}
}

// admits reports whether the command is a current proposal that lists the replica.
func (c mirrorChange) admits(id cairn.ReplicaID) bool {
	proposal, isProposal := c.command.(*ChangeMirrors)
	return isProposal && proposal.Version == c.old.Version && proposal.Successor == "" && slices.Contains(proposal.Mirrors, id)
}

func (c mirrorChange) checkMembership() {
	_, primary := c.primaries()
	for _, id := range c.now.Members {
		if id != primary && !slices.Contains(c.old.Members, id) && !c.admits(id) {
			c.fail("has admitted " + string(id))
		}
	}
	// By induction, an eligible replica has been a member since the set last had enough copies.
	for _, id := range c.now.Eligible {
		if !c.old.CanTakeOver(id) {
			c.fail("has made " + string(id) + " eligible")
		}
	}
	if c.before.isRevertCommitted(c.before.Share(c.old.Share)) && c.after.Task(c.old.Share).State == cairn.TaskSucceeded && len(c.now.Eligible) > 0 {
		c.fail("a failover could undo a revert that has succeeded")
	}
}

func (c mirrorChange) checkTakeover() {
	from, to := c.primaries()
	share := c.after.Share(c.old.Share)
	// RestoreState compares the replicas later, and a deleted volume needs no data.
	if from == to || share.Restored != 0 || share.Status == cairn.StatusDeleting {
		return
	}
	if isRecovery := c.before.Share(share.ID).Restored != 0; isRecovery || !c.old.CanTakeOver(to) && !c.admits(to) {
		failovers, _ := c.command.(*FailoverShares)
		isForced := failovers != nil && slices.ContainsFunc(failovers.Failovers, func(f Failover) bool { return f.Replica == to && f.Forced })
		if !isForced && !isRecovery || !c.now.NeedsRescan || c.now.Losses == c.old.Losses || len(c.now.Members)+len(c.now.Eligible) > 1 {
			c.fail(string(to) + " has taken over without all writes")
		}
		return
	}
	if proposal, isProposal := c.command.(*ChangeMirrors); isProposal && proposal.IsLoss && proposal.Successor == "" {
		return // The same command has completed a promotion.
	}
	for rule := range c.before.RulesOf(share.ID, "") {
		if now := c.after.Rule(rule.ID); !rule.State.Denied() && (now == nil || now.State.Denied()) {
			c.fail("a lossless takeover has detached " + rule.Who)
		}
	}
	for r := range c.after.ReplicasOf(share.ID) {
		if c.now.Losses != c.old.Losses || r.Want.Keep != (cairn.Divergence{}) && r.Want.Keep != c.before.Replica(r.ID).Want.Keep {
			c.fail("a lossless takeover has announced a loss, or preserves data")
		}
	}
}
