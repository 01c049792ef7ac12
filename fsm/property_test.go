package fsm

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// TestRandomCommandsKeepInvariants applies random commands to two machines, one of which is
// occasionally restored from its own snapshot. The machines must agree on every result and digest,
// rejected commands must leave no trace, and growth must never exceed a limit. At the end, all
// incrementally maintained data must match the rows.
func TestRandomCommandsKeepInvariants(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		h := &history{T: t, a: newThreeNodeMachine(t), b: newThreeNodeMachine(t)}
		restores := restoreHistory{}
		for range rapid.IntRange(60, 240).Draw(t, "length") {
			h.applyRandomCommand()
			checkReplicaInvariants(t, h.a.View())
			checkGroupInvariants(t, h.a.View())
			restores.checkAvailableOnlyAfterRestore(t, h.a.View())
			checkOneAttachmentPerVolume(t, h.a.View())
			checkNoOrphanedTokensOrGrants(t, h.a.View())
			checkImportExportInvariants(t, h.a.View())
			checkNoFinishedTaskIsRunning(t, h.a.View())
		}
		checkMachineInvariants(t, h.a)
		if recomputeDigest(h.b.View()) != h.a.View().Digest() {
			t.Error("the second machine's rows differ")
		}
		checkAllOperationsFinish(t, h.a)
	})
}

// newThreeNodeMachine returns a machine with three nodes, and a replicated share and volume in one
// group.
func newThreeNodeMachine(t rapid.TB) *Machine {
	m := newSmallMachine(t)
	for _, n := range []cairn.NodeID{"n2", "n3"} {
		token := cairn.TokenID("k-" + n)
		mustApply(t, m, &CreateJoinToken{cairn.JoinToken{ID: token, Node: n, Name: string(n), SecretHash: hashOf("s"), ExpiresAt: 1 << 40}})
		mustApply(t, m, &ConsumeJoinToken{ID: token, SecretHash: hashOf("s"), KeyHash: hashOf("k")})
		mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: n, Name: string(n), Address: "a", CommandVersion: CurrentVersion}})
		mustApply(t, m, &RegisterPools{Node: n, Pools: []cairn.Pool{newPoolWithVolumes(n, "fast"), newPoolWithVolumes(n, "slow")}})
	}
	mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "a", CommandVersion: CurrentVersion}})
	mustApply(t, m, &RegisterPools{Node: "n1", Pools: []cairn.Pool{newPoolWithVolumes("n1", "fast"), newPoolWithVolumes("n1", "slow")}})
	mustApply(t, m, &CreateType{cairn.ShareType{
		Name: "disks", Format: cairn.FormatBlock, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, Snapshots: true, Clone: true, Revert: true,
	}})
	mustApply(t, m, &CreateType{cairn.ShareType{
		Name: "twin", Format: cairn.FormatFiles, Replication: cairn.ReplicationReadable, Failover: cairn.FailoverAuto,
		Snapshots: true, Clone: true, Revert: true, MountSnapshots: true,
	}})
	mustApply(t, m, &DeleteSnapshot{ID: "p1"})
	applyReport(t, m, newReportOfDesiredState(m.View(), m.View().Replica("r-s1")))
	mustApply(t, m, &DeleteShare{ID: "s1"})
	applyReport(t, m, newReportOfDesiredState(m.View(), m.View().Replica("r-s1")))
	twin := newCreateShareCommand("s1", 1<<30)
	twin.Share.Type = "twin"
	twin.Replicas = append(twin.Replicas, Placement{"r-s1-2", "n2/fast"}, Placement{"r-s1-3", "n3/fast"})
	mustApply(t, m, twin)
	disk := newCreateShareCommand("v1", 1<<30)
	disk.Share.Type, disk.Share.Format, disk.Share.Protocol = "disks", cairn.FormatBlock, cairn.ProtocolNBD
	disk.Replicas = append(disk.Replicas, Placement{"r-v1-2", "n2/fast"})
	mustApply(t, m, disk)
	for _, id := range []cairn.ReplicaID{"r-s1", "r-s1-2", "r-s1-3", "r-v1", "r-v1-2"} {
		applyReport(t, m, newReportOfDesiredState(m.View(), m.View().Replica(id)))
	}
	mustApply(t, m, &CreateGroup{cairn.Group{ID: "g1", Project: "web", Name: "g1"}, []cairn.ShareID{"s1", "v1"}})
	return m
}

// newPoolWithVolumes returns a large pool that serves volumes as well as file shares.
func newPoolWithVolumes(node cairn.NodeID, name string) cairn.Pool {
	p := newBigPool(node, name)
	p.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}
	if name == "slow" {
		p.Driver = "zfs" // Reverts delete newer snapshots in this pool.
	}
	return p
}

// checkOneAttachmentPerVolume verifies that no volume has two attachments, including ones that are
// still being removed. Incoming hosts do not count, nor do those that a relay may have taken over.
func checkOneAttachmentPerVolume(t rapid.TB, v *View) {
	for s := range v.Shares("") {
		rules := slices.Collect(v.RulesOf(s.ID, ""))
		hasRelay := slices.ContainsFunc(rules, func(r *cairn.AccessRule) bool { return r.ReplaysWrites })
		rules = slices.DeleteFunc(rules, func(r *cairn.AccessRule) bool { return r.IsIncoming() || hasRelay && r.State.Denied() })
		if n := len(rules); s.IsVolume() && n > 1 {
			t.Errorf("%s has %d hosts", s.Ref(), n)
		}
	}
}

// checkAllOperationsFinish verifies that all operations finish once the nodes are healthy, whatever
// commands came before.
func checkAllOperationsFinish(t rapid.TB, m *Machine) {
	convergeHealthyNodes(t, m)
	checkNoOperationIsPending(t, m.View())
}

// convergeHealthyNodes marks every node as up. Like a real node, it then reports each replica whose
// state differs from the rows or whose generation has changed.
func convergeHealthyNodes(t rapid.TB, m *Machine) {
	for n := range m.View().Nodes() {
		for m.View().Node(n.ID).Lost {
			mustApply(t, m, nextRejoinCommand(m.View(), n))
		}
		mustApply(t, m, &SetNodeState{Node: n.ID, State: cairn.NodeUp})
	}
	for pool := range m.View().Pools() {
		if pool.NeedsSearch {
			mustApply(t, m, &ReportPoolSearch{Pool: pool.ID})
		}
	}
	expireLeases(t, m)
	for set := range m.View().MirrorSets() {
		if task := m.View().RunningScrub(set.Share); task != nil {
			node := m.View().Replica(m.View().Share(set.Share).Active).Node
			mustApply(t, m, &ReportScrub{Node: node, Task: task.ID, Progress: set.Scrub.Current.Progress, IsComplete: true})
		}
	}
	for groupSnap := range scanRows(m.View().groupSnapshots, "") {
		home := m.View().GroupSnapshotCoordinator(groupSnap)
		if groupSnap.State == cairn.GroupSnapshotCreating {
			mustApply(t, m, &CutGroupSnapshot{home, groupSnap.ID})
			mustApply(t, m, &CommitGroupSnapshot{Node: home, ID: groupSnap.ID, At: 1, Cuts: currentMemberSnapshots(m.View(), groupSnap)})
		} else if groupSnap.State == cairn.GroupSnapshotCutting {
			mustApply(t, m, &FailGroupSnapshot{home, groupSnap.ID, cairn.Fault{Code: cairn.FaultUnknown}})
		}
	}
	for range 100 {
		quiet := true
		for r := range m.View().Replicas() {
			if r = m.View().Replica(r.ID); r == nil {
				continue
			}
			if !r.Corrupt.Healthy() && !r.Want.Discard && tryApply(t, m, Meta{}, &ResyncReplica{r.ID}).Err == nil {
				r = m.View().Replica(r.ID)
			}
			if c := newReportOfDesiredState(m.View(), r); reportHasNewInformation(m.View(), r, c) {
				quiet = false
				applyReport(t, m, c)
			}
		}
		if hasAdmitted := admitMirrors(t, m); advanceBackupsAndRestores(t, m) || hasAdmitted {
			quiet = false
		}
		for move := range m.View().Moves("") {
			if move.Running() && tryApply(t, m, Meta{}, newAdvanceMoveCommand(m.View(), move, "t-last")).Err == nil {
				quiet = false
			}
		}
		if quiet {
			break
		}
	}
	if r := m.View().Rebalance(); r != nil && tryApply(t, m, Meta{}, &FinishRebalance{r.Task.ID}).Err != nil {
		mustApply(t, m, &StopTask{Task: r.Task.ID})
	}
	checkMachineInvariants(t, m)
}

// reportHasNewInformation reports whether a node would send the report. Nodes do not send a report
// that changes nothing.
func reportHasNewInformation(v *View, r *cairn.Replica, c *ReportReplica) bool {
	found := c.Have
	found.Generation, found.Fault, found.Diverged = r.Generation, cairn.Fault{}, r.Have.Diverged
	found.Kept = cmp.Or(found.Kept, r.Have.Kept)
	if !reflect.DeepEqual(r.Have, found) {
		return true
	}
	for _, s := range c.Snapshots {
		if i := v.Instance(s.Snapshot, r.ID); i.Have != s.Have || s.Have == cairn.Absent || !i.Fault.Healthy() {
			return true
		}
	}
	for rule := range v.allRulesOf(r.Share) {
		server := (&Tx{View: v}).replicaEnforcingRules(ruleTarget{v.Share(r.Share), v.Snapshot(rule.Snapshot)})
		if server == r.ID && slices.Contains([]cairn.RuleState{cairn.RuleApplying, cairn.RuleUpdating, cairn.RuleDenying}, rule.State) {
			return true
		}
	}
	return false
}

// convergedPresence returns the presence that a node reports for a snapshot once it has reached the
// desired one.
func convergedPresence(want cairn.Presence) cairn.Presence {
	if want == cairn.Released {
		return cairn.Absent
	}
	return want
}

// checkNoOperationIsPending fails the test if an operation still waits after all nodes have
// finished reporting.
func checkNoOperationIsPending(t rapid.TB, v *View) {
	for task := range scanRows(v.running, "") {
		// The task of a corrupt replica waits for an operator.
		if r := v.Replica(cairn.ReplicaID(task.Subject)); r == nil || r.Corrupt.Healthy() {
			t.Errorf("task %+v has not ended", v.DescribeTask(task))
		}
	}
	for s := range v.Shares("") {
		if task := v.Task(s.ID); s.Status != cairn.StatusAvailable || task.Running() {
			t.Errorf("share %s is %s with task %+v", s.ID, s.Status, task)
		}
	}
	for m := range v.Moves("") {
		if m.Running() && v.CheckPoolCanExport(v.Replica(m.To)) != nil && v.CheckMoveCanAdvance(m) != nil {
			// The move cannot advance because its target pool has failed.
			continue
		}
		if v.Share(m.Share).Deleted() {
			continue // A move that was past its cutover waits while its share is in the recycle bin.
		}
		if m.Running() && v.StepOf(m) != MoveHeld && !(&Tx{View: v}).hasDivergedData(v.Replica(m.From)) && v.Replica(m.To).Corrupt.Healthy() {
			t.Errorf("move %+v makes no progress: %v", m, v.CheckMoveCanAdvance(m))
		}
	}
	for r := range v.Replicas() {
		w := r.Want
		// Skip a corrupt replica with diverged data, which waits for an operator.
		if !r.Corrupt.Healthy() && v.hasDivergedData(r) {
			continue
		}
		if w.Presence != cairn.Present || w.Sealed || w.SyncTo != "" || w.Revert != "" || w.Keep != (cairn.Divergence{}) || r.DisplayState() == cairn.ReplicaOutOfSync {
			t.Errorf("replica %s is %s and wants %+v", r.ID, r.State, w)
		}
	}
	for s := range v.Snapshots("") {
		if s.Status != cairn.StatusAvailable || !s.Fault.Healthy() {
			t.Errorf("snapshot %s is %s: %+v", s.ID, s.Status, s.Fault)
		}
	}
	for s := range scanRows(v.groupSnapshots, "") {
		if s.State != cairn.GroupSnapshotAvailable && s.State != cairn.GroupSnapshotError {
			t.Errorf("group snapshot %s is %s", s.ID, s.State)
		}
	}
	for i := range scanRows(v.instances, "") {
		if v.Snapshot(i.Snapshot) == nil {
			t.Errorf("temporary snapshot %s of a share copy was not deleted: %+v", i.Snapshot, i)
		}
	}
	for r := range scanRows(v.rules, "") {
		if r.State != cairn.RuleActive && r.State != cairn.RuleError {
			t.Errorf("rule %s is %s", r.ID, r.State)
		}
	}
}

func applyReport(t rapid.TB, m *Machine, c *ReportReplica) {
	t.Helper()
	mustApply(t, m, c)
}

// newReportOfDesiredState returns the report of a replica that has reached its desired state.
func newReportOfDesiredState(v *View, r *cairn.Replica) *ReportReplica {
	c := &ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch}
	c.Have = cairn.ReplicaHave{Presence: r.Want.Presence, Size: r.Want.Size, Kept: r.Want.Keep.Snapshot}
	share, source := v.Share(r.Share), v.Instance(r.Want.Source, r.Want.SourceReplica)
	if share.CopyOf != "" && share.Status == cairn.StatusCreating && share.Active == r.ID && (source == nil || source.Have != cairn.Present) {
		// Report a share copy as absent, because its source snapshot does not exist yet.
		c.Have.Presence, c.Have.Size = cairn.Absent, 0
	}
	if r.Want.Discard && r.Want.Presence == cairn.Present {
		c.Have.Presence, c.Have.Size = cairn.Absent, 0
		return c
	}
	if r.Want.Sealed {
		c.Have.Sealed = "sealed-" + cairn.SnapshotID(r.ID)
	}
	if r.Role == cairn.RoleStandby {
		c.Have.InSync, c.Have.Synced = true, r.Want.SyncTo
	}
	for i := range v.InstancesOn(r.ID) {
		if r.Role == cairn.RoleStandby && v.Snapshot(i.Snapshot) == nil && i.Want == cairn.Present {
			// Skip the temporary snapshot of a share copy, which a standby never takes.
			continue
		}
		if groupSnap := (&Tx{View: v}).pendingGroupSnapshotOf(r.Share); groupSnap != nil && slices.Contains(groupSnap.Snapshots, i.Snapshot) {
			continue // Only the group's coordinator takes the members of a group snapshot.
		}
		if i.Have != i.Want || i.Want == cairn.Absent || !i.Fault.Healthy() {
			c.Snapshots = append(c.Snapshots, SnapshotHave{Snapshot: i.Snapshot, Have: convergedPresence(i.Want)})
		}
	}
	return c
}

// history generates random commands over a few identifiers, so that the commands conflict.
type history struct {
	*rapid.T
	a, b *Machine
	n    int
	rng  *rand.Rand
	// focus, if set, is the volume that most commands name.
	focus cairn.ShareID
}

// applyRandomCommand applies one random command to both machines, checks the invariants, and
// returns the log entry and its result. It uses the rapid library only to draw a random seed. That
// library prefers small numbers, so drawing each choice from it would make most commands alike.
func (h *history) applyRandomCommand() ([]byte, Result) {
	h.n++
	h.rng = rand.New(rand.NewPCG(rapid.Uint64().Draw(h.T, "choices"), uint64(h.n)))
	meta := Meta{At: int64(h.n), Actor: "user/alice"}
	if h.withProbability(20) {
		meta.Token = h.pickOne("x", "y", "z")
	}
	c := h.randomCommand()
	if NeedsTaskID(c) {
		meta.Task = cairn.TaskID(h.uniqueID("request-"))
	}
	h.Logf("%d %T %+v", h.n, c, c)
	data := Encode(meta, c)
	before := h.a.View()
	if h.withProbability(5) {
		h.b = cloneViaSnapshot(h, h.b)
	}
	dry := h.a.DryRun(meta, c)
	got, twin := h.a.Apply(before.Index()+1, data), h.b.Apply(before.Index()+1, data)
	after := h.a.View()
	if fmt.Sprint(got) != fmt.Sprint(twin) || fmt.Sprint(got) != fmt.Sprint(dry) {
		h.Fatalf("%T: %v, but the twin says %v and the dry run %v", c, got, twin, dry)
	}
	if after.Digest() != h.b.View().Digest() {
		h.Fatalf("%T: digests differ", c)
	}
	if got.Err != nil && before.Digest() != after.Digest() {
		h.Fatalf("%T: was rejected (%v), but changed rows", c, got.Err)
	}
	if got.Err != nil && !slices.ContainsFunc(cairn.Sentinels(), func(s error) bool { return strings.HasSuffix(got.Err.Error(), s.Error()) }) {
		h.Fatalf("%T: %v does not end with a sentinel", c, got.Err)
	}
	checkRequestHasTask(h, before, after, c, got)
	checkStateTransitionsAreLegal(h, before, after, c)
	checkGroupSnapshotNeedsCommit(h, before, after, c)
	checkUsageWithinLimits(h, before, after)
	checkDivergedDataIsPreserved(h, before, after)
	return data, got
}

// checkDivergedDataIsPreserved verifies that a request to preserve diverged data stays until the
// replica reports it done or is being removed.
func checkDivergedDataIsPreserved(t rapid.TB, before, after *View) {
	for old := range before.Replicas() {
		keep, now := old.Want.Keep, after.Replica(old.ID)
		switch {
		case keep == (cairn.Divergence{}) || now == nil || now.Want.Presence != cairn.Present || now.Want.Keep == keep:
		case IsRecoverySnapshot(now.ID, now.Want.Keep.Snapshot): // A recovery has renewed the request.
		case now.Want.Keep != cairn.Divergence{} || now.Have.Kept != keep.Snapshot:
			t.Fatalf("replica %s dropped the request to preserve %+v: observed %+v, current request %+v", old.ID, keep, now.Have, now.Want.Keep)
		case now.Have.Diverged && after.Snapshot(keep.Snapshot) == nil:
			t.Fatalf("replica %s preserved diverged data as %s, which has no snapshot row", old.ID, keep.Snapshot)
		}
	}
}

// checkStateTransitionsAreLegal verifies that every status change, epoch change and row removal of
// the command is legal.
func checkStateTransitionsAreLegal(t rapid.TB, before, after *View, c Command) {
	for old := range before.Shares("") {
		now := after.Share(old.ID)
		switch {
		case now == nil:
			if old.Status != cairn.StatusDeleting && firstRow(after.ReplicasOf(old.ID)) != nil {
				t.Fatalf("share %s was removed in status %s", old.ID, old.Status)
			}
		case now.Status != old.Status && !old.Status.CanBecome(now.Status):
			t.Fatalf("share %s went from %s to %s", old.ID, old.Status, now.Status)
		}
	}
	for r := range after.Replicas() {
		if old := before.Replica(r.ID); old != nil && old.CreatedAt == r.CreatedAt {
			if r.Generation < old.Generation || r.Generation == old.Generation && r.Want != old.Want {
				t.Fatalf("replica %s: the desired state changed within generation %d", r.ID, r.Generation)
			}
			if r.Epoch < old.Epoch || r.Role != old.Role && r.Epoch == old.Epoch {
				t.Fatalf("replica %s went from %s to %s, from epoch %d to %d", r.ID, old.Role, r.Role, old.Epoch, r.Epoch)
			}
		}
	}
	for old := range before.Snapshots("") {
		// A deletion ends within its command if only unreachable replicas have the snapshot.
		if request, ok := c.(*DeleteGroupSnapshot); ok && request.ID == old.GroupSnapshot {
			continue
		}
		now := after.Snapshot(old.ID)
		if now == nil && old.Status == cairn.StatusAvailable && after.Share(old.Share) != nil && !old.Diverged && !isSnapshotLostInRecovery(before, after, c, old) {
			t.Fatalf("snapshot %s was removed while available", old.ID)
		}
	}
}

// isSnapshotLostInRecovery reports whether the command ends the recovery after RestoreState, and no
// remaining replica has the snapshot.
func isSnapshotLostInRecovery(before, after *View, c Command, snap *cairn.Snapshot) bool {
	if before.Share(snap.Share).Restored == 0 || after.Share(snap.Share).Restored != 0 {
		return false
	}
	for i := range before.InstancesOf(snap.ID) {
		have := i.Have
		if report, ok := c.(*ReportReplica); ok && report.Replica == i.Replica {
			for _, s := range report.Snapshots {
				if s.Snapshot == snap.ID {
					have = s.Have
				}
			}
		}
		if have == cairn.Present && after.Replica(i.Replica) != nil {
			return false
		}
	}
	return true
}

// checkGroupSnapshotNeedsCommit verifies that only CommitGroupSnapshot marks a group snapshot as
// taken.
func checkGroupSnapshotNeedsCommit(t rapid.TB, before, after *View, c Command) {
	for now := range scanRows(after.groupSnapshots, "") {
		was := cairn.GroupSnapshotState("")
		if old := before.GroupSnapshot(now.ID); old != nil {
			was = old.State
		}
		done := now.State == cairn.GroupSnapshotCut || now.State == cairn.GroupSnapshotAvailable
		if _, commits := c.(*CommitGroupSnapshot); done && was != cairn.GroupSnapshotCut && was != cairn.GroupSnapshotAvailable && !(commits && was == cairn.GroupSnapshotCutting) {
			t.Fatalf("group snapshot %s went from %q to %s by a %T", now.ID, was, now.State, c)
		}
	}
}

// checkUsageWithinLimits verifies that no usage has grown beyond its limit, except through the
// diverged data of an earlier active replica.
func checkUsageWithinLimits(t rapid.TB, before, after *View) {
	if slices.ContainsFunc(slices.Collect(before.Shares("")), func(s *cairn.Share) bool { return s.Restored != 0 }) {
		// Skip the check: after a cluster restore, a share takes the size found on its pool,
		// regardless of limits.
		return
	}
	for p := range after.Projects() {
		if slices.ContainsFunc(slices.Collect(after.Snapshots(p)), func(s *cairn.Snapshot) bool { return s.Diverged && before.Snapshot(s.ID) == nil }) {
			continue
		}
		if slices.ContainsFunc(slices.Collect(before.Moves(p)), func(m *cairn.Move) bool {
			return m.Running() && m.Lost && !after.Move(m.Share).Running() && after.Replica(m.From) != nil
		}) {
			// Skip the project: a replica on a down node was kept in addition to its replacement,
			// and both count against the quota.
			continue
		}
		for _, r := range resources {
			for _, volumes := range []bool{false, true} {
				old, now := r.limitAndUsage(before.Usage(p), after.Quota(p), volumes), r.limitAndUsage(after.Usage(p), after.Quota(p), volumes)
				if now.used > old.used && now.limit != cairn.Unlimited && now.used > now.limit {
					t.Fatalf("project %s uses %d %s, over the limit of %d", p, now.used, now.name, now.limit)
				}
			}
		}
	}
	for p := range after.Pools() {
		if now := after.Provisioned(p.ID); now > before.Provisioned(p.ID) && now > p.Provisionable() {
			t.Fatalf("pool %s has %d bytes provisioned, over the limit of %d", p.ID, now, p.Provisionable())
		}
	}
}

// TestRacingRequestsNeverExceedLimits lets clients race for quota and capacity. In any log order,
// each request must be accepted exactly if it fits at that moment.
func TestRacingRequestsNeverExceedLimits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		capacity, limit := rapid.Int64Range(1, 40).Draw(t, "capacity"), rapid.Int64Range(0, 40).Draw(t, "limit")
		m := newSmallMachine(t)
		mustApply(t, m, &DeleteSnapshot{ID: "p1"})
		pool := newBigPool("n1", "race")
		pool.Total = capacity
		mustApply(t, m, &RegisterPools{Node: "n1", Pools: []cairn.Pool{newBigPool("n1", "fast"), pool}})
		mustApply(t, m, &SetQuota{cairn.Quota{Project: "race", Limits: cairn.Limits{Shares: -1, Bytes: limit, Snapshots: -1, SnapshotBytes: -1}}})
		promised, sizes := int64(0), map[cairn.ShareID]int64{}
		for i := range rapid.IntRange(1, 30).Draw(t, "requests") {
			size := rapid.Int64Range(1, 12).Draw(t, "size")
			id := cairn.ShareID(fmt.Sprintf("x%d", rapid.IntRange(0, i).Draw(t, "client")))
			var c Command
			growth := size
			if has, ok := sizes[id]; ok {
				if size <= has {
					continue
				}
				growth = size - has
				c = &ResizeShare{ID: id, Size: size, Task: "t"}
			} else {
				create := newCreateShareCommand(string(id), size)
				create.Share.Project, create.Replicas[0].Pool = "race", "n1/race"
				c = create
			}
			fits := promised+growth <= min(capacity, limit)
			result := tryApply(t, m, Meta{}, c)
			if fits != (result.Err == nil) {
				t.Fatalf("%d promised of %d, quota %d, %d asked: %v", promised, capacity, limit, growth, result.Err)
			}
			if !fits {
				continue
			}
			promised, sizes[id] = promised+growth, size
			r := m.View().Replica(cairn.ReplicaID("r-" + id))
			mustApply(t, m, &ReportReplica{
				Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch,
				Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size},
			})
		}
		if m.View().Provisioned("n1/race") != promised || m.View().Usage("race").Bytes != promised {
			t.Fatalf("provisioned bytes or quota usage differ from the expected %d", promised)
		}
	})
}
