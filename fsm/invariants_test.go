package fsm

import (
	"bytes"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// checkMachineInvariants verifies a machine's invariants, and that its digest, counters and indexes
// match its rows.
func checkMachineInvariants(t rapid.TB, m *Machine) {
	t.Helper()
	v := m.View()
	if got, want := v.Digest(), recomputeDigest(v); got != want {
		t.Errorf("digest %016x, but the rows have %016x", got, want)
	}
	checkUsageMatchesRecount(t, v)
	checkClusterListsConditions(t, v)
	checkNoDanglingReferences(t, v)
	checkReplicaInvariants(t, v)
	checkGroupInvariants(t, v)
	checkNetworkInvariants(t, v)
	checkMirrorInvariants(t, v)
	clone := cloneViaSnapshot(t, m)
	if clone.View().Digest() != v.Digest() || clone.View().Index() != v.Index() {
		t.Errorf("restored: digest %016x at %d, want %016x at %d", clone.View().Digest(), clone.View().Index(), v.Digest(), v.Index())
	}
	if !bytes.Equal(snapshotBytes(t, clone), snapshotBytes(t, m)) {
		t.Error("the snapshot of a restored machine has other bytes")
	}
	checkIndexesMatchRebuilt(t, v, clone.View())
	checkLedger(t, v, clone.View())
}

// recomputeDigest computes the digest from the rows alone.
func recomputeDigest(v *View) (digest uint64) {
	for _, table := range v.tables() {
		for key, data := range table.encodedRows() {
			digest ^= rowHash(table.name, key, data)
		}
	}
	return digest
}

func snapshotBytes(t rapid.TB, m *Machine) []byte {
	t.Helper()
	var buf bytes.Buffer
	n, err := m.Snapshot().WriteTo(&buf)
	if err != nil || n != int64(buf.Len()) {
		t.Fatalf("WriteTo returned %d, %v for %d bytes", n, err, buf.Len())
	}
	return buf.Bytes()
}

func cloneViaSnapshot(t rapid.TB, m *Machine) *Machine {
	t.Helper()
	clone := New()
	if err := clone.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}
	return clone
}

// checkClusterListsConditions keeps the cluster from looking healthy while a share is not.
func checkClusterListsConditions(t rapid.TB, v *View) {
	t.Helper()
	listed := v.possiblyUnhealthyIDs()
	for s := range scanRows(v.shares, "") {
		if conditions := v.ShareConditions(s); len(conditions) > 0 && !slices.Contains(listed, string(s.ID)) {
			t.Errorf("the cluster's health omits %s: %+v", s.ID, conditions)
		}
	}
}

// checkUsageMatchesRecount recounts quota usage and provisioning. Commands update them
// incrementally, so a missed update shows here.
func checkUsageMatchesRecount(t rapid.TB, v *View) {
	t.Helper()
	isCharged := func(s *cairn.Share) bool {
		return s.Bin.At == 0 || slices.ContainsFunc(slices.Collect(v.SnapshotsOf(s.ID)), (*cairn.Snapshot).IsLocked)
	}
	usage, provisioned := map[cairn.ProjectID]cairn.Usage{}, map[cairn.PoolID]provision{}
	for s := range scanRows(v.shares, "") {
		if lacks := int64(v.CountReplicas(s)) < s.DesiredReplicas; lacks != (s.LacksReplicasSince != 0) && s.Status != cairn.StatusDeleting {
			t.Errorf("%s has %d of %d replicas, and lacks some since %d", s.ID, v.CountReplicas(s), s.DesiredReplicas, s.LacksReplicasSince)
		}
		u := usage[s.Project]
		for r := range v.ReplicasOf(s.ID) {
			sum := provisioned[r.Pool]
			if sum.Pool = r.Pool; !isCharged(s) {
				sum.Binned += max(s.Size, r.Want.Size)
			} else {
				sum.Bytes += max(s.Size, r.Want.Size)
			}
			provisioned[r.Pool] = sum
			bytes := max(s.Size, r.Want.Size)
			switch m := v.Move(s.ID); {
			case !isCharged(s), s.DesiredReplicas > 0 && r.ID != s.Active:
				continue
			case s.DesiredReplicas > 0:
				bytes *= s.DesiredReplicas
			case m != nil && m.To == r.ID && m.State != cairn.TaskSucceeded:
				continue // The quota counts a moving replica only once.
			}
			u.Bytes += bytes
			if s.IsVolume() {
				u.Volumes.Bytes += bytes
			}
		}
		if !isCharged(s) {
			continue
		}
		u.Project, u.Shares = s.Project, u.Shares+1
		if s.IsVolume() {
			u.Volumes.Shares++
		}
		usage[s.Project] = u
	}
	for s := range v.Snapshots("") {
		if !isCharged(v.Share(s.Share)) {
			continue
		}
		u := usage[s.Project]
		u.Snapshots, u.SnapshotBytes = u.Snapshots+1, u.SnapshotBytes+s.Size
		if v.Share(s.Share).IsVolume() {
			u.Volumes.Snapshots, u.Volumes.SnapshotBytes = u.Volumes.Snapshots+1, u.Volumes.SnapshotBytes+s.Size
		}
		usage[s.Project] = u
	}
	if len(usage) != v.usage.raw.len() || len(provisioned) != v.provisioned.raw.len() {
		t.Errorf("%d rows of usage and %d of provisioning, want %d and %d", v.usage.raw.len(), v.provisioned.raw.len(), len(usage), len(provisioned))
	}
	for project, want := range usage {
		if got := v.Usage(project); got != want {
			t.Errorf("usage %+v, want %+v", got, want)
		}
	}
	for pool, want := range provisioned {
		if got := getRow(v.provisioned, string(pool)); got == nil || *got != want {
			t.Errorf("provisioned %+v, want %+v", got, want)
		}
	}
}

// checkNoDanglingReferences verifies that no row refers to a row that does not exist.
func checkNoDanglingReferences(t rapid.TB, v *View) {
	t.Helper()
	for s := range scanRows(v.shares, "") {
		if v.Replica(s.Active) == nil {
			t.Errorf("share %s has no active replica", s.ID)
		}
		if t1 := v.Type(s.Type); t1 == nil || t1.Retired && s.Bin.At == 0 {
			t.Errorf("share %s has type %s: %+v", s.ID, s.Type, t1)
		}
		if s.IsEncrypted() && v.VolumeKey(s.Key) == nil {
			t.Errorf("share %s has lost its key", s.ID)
		}
		if g := v.Group(s.Group); s.Group != "" && (g == nil || g.Project != s.Project || s.Status == cairn.StatusDeleting) {
			t.Errorf("share %s is %s, and in group %s: %+v", s.ID, s.Status, s.Group, g)
		}
	}
	for r := range v.Replicas() {
		if v.Share(r.Share) == nil || v.Node(r.Node) == nil || v.Pool(r.Pool) == nil {
			t.Errorf("replica %s has no share, node or pool", r.ID)
		}
	}
	for s := range v.Snapshots("") {
		if v.Share(s.Share) == nil || firstRow(v.InstancesOf(s.ID)) == nil {
			t.Errorf("snapshot %s has no share or no instance", s.ID)
		}
	}
	for i := range scanRows(v.instances, "") {
		// The temporary snapshot of a copy in progress has an instance but no snapshot row.
		copied := firstRow(v.SharesFrom(i.Snapshot))
		if v.Replica(i.Replica) == nil || v.Snapshot(i.Snapshot) == nil && i.Want == cairn.Present && (copied == nil || copied.Status == cairn.StatusAvailable) {
			t.Errorf("instance %s/%s has no snapshot or no replica", i.Snapshot, i.Replica)
		}
	}
	for o := range scanRows(v.origins, "") {
		if v.Snapshot(o.Snapshot) == nil {
			t.Errorf("origin row refers to missing snapshot %s", o.Snapshot)
		}
	}
	for r := range scanRows(v.rules, "") {
		if v.Share(r.Share) == nil || r.Snapshot != "" && v.Snapshot(r.Snapshot) == nil {
			t.Errorf("rule %s has no share or no snapshot", r.ID)
		}
	}
	for task := range v.Tasks("") {
		if v.Share(task.Share) == nil {
			t.Errorf("task %s has no share", task.ID)
		}
	}
	next := v.FirstEvent()
	for e := range v.Events(0) {
		if e.Seq != next {
			t.Errorf("event %d follows %d", e.Seq, next-1)
		}
		// fmt marks mismatched arguments with "%!".
		if text := e.Message(); text == "" || strings.Contains(text, "%!") {
			t.Errorf("event %s/%s with arguments %q has the malformed message %q", e.Kind, e.Variant, e.Args, text)
		}
		next++
	}
}

// checkReplicaInvariants verifies that the roles, sync states, epochs and desired states of
// replicas are consistent.
func checkReplicaInvariants(t rapid.TB, v *View) {
	t.Helper()
	for s := range scanRows(v.shares, "") {
		active, task := v.Replica(s.Active), v.Task(s.ID)
		nodes := map[cairn.NodeID]bool{}
		for r := range v.ReplicasOf(s.ID) {
			isActive, promoting := r.ID == s.Active, task.Running() && task.Kind == cairn.TaskPromote
			if isActive != (r.Role == cairn.RoleActive) || isActive != (r.State == cairn.ReplicaActive) {
				t.Errorf("share %s: active is %s, but replica %s is %s and %s", s.ID, s.Active, r.ID, r.Role, r.State)
			}
			if r.Epoch != active.Epoch {
				t.Errorf("replica %s has epoch %d, the active one %d", r.ID, r.Epoch, active.Epoch)
			}
			moves := v.Move(s.ID) != nil && v.Move(s.ID).State != cairn.TaskSucceeded && v.Move(s.ID).To == r.ID
			// The target of a conversion shares its node with the replica that it replaces.
			moves = moves || r.Want.IsConversionTarget || task != nil && task.Kind == cairn.TaskConvert && task.Replica == r.ID
			if nodes[r.Node] && !moves && !s.Recovery.HasFoundReplicas { // The comparison retains one.
				t.Errorf("share %s has two replicas on node %s", s.ID, r.Node)
			}
			nodes[r.Node] = nodes[r.Node] || !moves
			if r.Want.Sealed != (isActive && promoting && task.Replica != r.ID) || r.Want.SyncTo != "" && !(promoting && task.Replica == r.ID && !isActive) {
				t.Errorf("replica %s: wants %+v with task %+v", r.ID, r.Want, task)
			}
			if r.Want.CheckOnly && (r.Want.Revert == "" || !task.Running() || task.Kind != cairn.TaskRevert || v.Node(r.Node).State != cairn.NodeUp) {
				t.Errorf("replica %s: checks a revert to %q with task %+v", r.ID, r.Want.Revert, task)
			}
			if corrupt := !r.Corrupt.Healthy(); (corrupt || r.Want.Discard) && r.State != cairn.ReplicaOutOfSync ||
				r.Want.Discard && !corrupt && v.EndedMirrorSet(s.ID) == nil {
				t.Errorf("replica %s: is %s, wants %+v, corrupt: %+v", r.ID, r.State, r.Want, r.Corrupt)
			}
			if target := v.Snapshot(r.Want.Revert); target != nil && !r.Want.CheckOnly && task.Running() && task.Kind == cairn.TaskRevert && len(v.SnapshotsDeletedByRevert(target)) > 0 {
				t.Errorf("replica %s: reverts past snapshots that its pool cannot retain", r.ID)
			}
			if r.IsAsync && (r.State != cairn.ReplicaOutOfSync || r.OutOfSyncAt != 0 || v.MirrorSet(s.ID) == nil || v.MirrorSet(s.ID).CanTakeOver(r.ID)) {
				t.Errorf("replica %s: is asynchronous, but counts as a mirror or has none: %+v", r.ID, r)
			}
			if !isActive && r.Want.Revert != "" {
				t.Errorf("standby %s has a pending revert", r.ID)
			}
			if s.Status == cairn.StatusDeleting && (r.Want.Presence == cairn.Present || r.Want.Keep != cairn.Divergence{}) {
				t.Errorf("replica %s of a share that is being deleted: wants %+v", r.ID, r.Want)
			}
			if r.State == cairn.ReplicaInSync && s.Status != cairn.StatusDeleting {
				checkInSyncReplicaIsComplete(t, v, r)
			}
		}
		if m := v.Move(s.ID); m.Running() && (v.Replica(m.From) == nil || v.Replica(m.To) == nil) {
			t.Errorf("share %s has a running move from or to a missing replica: %+v", s.ID, m)
		}
		if task.Running() && task.Kind == cairn.TaskPromote {
			if to := v.Replica(task.Replica); to == nil || to.Share != s.ID || to.Want.Presence != cairn.Present {
				t.Errorf("share %s has a running promotion to the invalid replica %s: %+v", s.ID, task.Replica, to)
			}
		}
		checkActiveReplicaHasSnapshots(t, v, s)
	}
}

func checkInSyncReplicaIsComplete(t rapid.TB, v *View, r *cairn.Replica) {
	t.Helper()
	if r.Want.Presence != cairn.Present || r.Have.Presence != cairn.Present || r.Want.Keep != (cairn.Divergence{}) || v.Node(r.Node).State != cairn.NodeUp {
		t.Errorf("replica %s is in sync: %+v", r.ID, r)
	}
	for snap := range v.SnapshotsOf(r.Share) {
		if snap.Status != cairn.StatusAvailable || snap.Diverged {
			continue
		}
		if i := v.Instance(snap.ID, r.ID); i == nil || i.Have != cairn.Present {
			t.Errorf("replica %s is in sync without snapshot %s: %+v", r.ID, snap.ID, i)
		}
	}
}

// checkActiveReplicaHasSnapshots verifies that the active replica has every available snapshot, or
// a fault for it. Otherwise the replica would take the snapshot again. Shares that are recovering
// from a cluster restore are exempt, because they take no snapshots. The function also verifies
// that a diverged snapshot is desired only on replicas that have it.
func checkActiveReplicaHasSnapshots(t rapid.TB, v *View, s *cairn.Share) {
	t.Helper()
	for snap := range v.SnapshotsOf(s.ID) {
		if i := v.Instance(snap.ID, s.Active); snap.Status == cairn.StatusAvailable && !snap.Diverged && !v.isRecovering(s) &&
			(i == nil || i.Want != cairn.Present || i.Have != cairn.Present && i.Fault.Healthy()) {
			t.Errorf("snapshot %s is available, but the active replica has %+v", snap.ID, i)
		}
		for i := range v.InstancesOf(snap.ID) {
			if snap.Diverged && i.Have != cairn.Present && i.Want == cairn.Present && i.Fault.Healthy() {
				t.Errorf("snapshot %s has diverged, but is wanted on %s", snap.ID, i.Replica)
			}
		}
	}
}

// checkGroupInvariants verifies three things about a group snapshot: it has all its member
// snapshots until it is available, they are of one point in time, and no member snapshot is
// available before the group snapshot is.
func checkGroupInvariants(t rapid.TB, v *View) {
	t.Helper()
	for groupSnap := range scanRows(v.groupSnapshots, "") {
		if v.Group(groupSnap.Group) == nil || (groupSnap.State == cairn.GroupSnapshotError) != (len(groupSnap.Snapshots) == 0 && !groupSnap.Fault.Healthy()) {
			t.Errorf("inconsistent group snapshot: %+v", groupSnap)
		}
		for _, id := range groupSnap.Snapshots {
			switch snap := v.Snapshot(id); {
			case snap == nil || snap.GroupSnapshot != groupSnap.ID:
				if groupSnap.State != cairn.GroupSnapshotAvailable {
					t.Errorf("group snapshot %s is %s without snapshot %s", groupSnap.ID, groupSnap.State, id)
				}
			case (groupSnap.State == cairn.GroupSnapshotAvailable) != (snap.Status == cairn.StatusAvailable):
				t.Errorf("group snapshot %s is %s with a snapshot that is %s", groupSnap.ID, groupSnap.State, snap.Status)
			case !groupSnap.State.Pending() && snap.CreatedAt != groupSnap.CreatedAt:
				t.Errorf("group snapshot %s was created at %d, but its member snapshot %s at %d", groupSnap.ID, groupSnap.CreatedAt, id, snap.CreatedAt)
			}
		}
	}
	for g := range v.Groups("") {
		roles, checking := make(map[bool]int), make(map[bool]int)
		for s := range v.Members(g.ID) {
			if task := v.Task(s.ID); task.Running() && task.Group == g.ID {
				roles[s.Active == task.Replica]++
				checking[v.Replica(s.Active).Want.CheckOnly]++
			}
		}
		if len(checking) > 1 {
			t.Errorf("group %s: %d members revert, and %d still check", g.ID, checking[false], checking[true])
		}
		if len(roles) > 1 {
			t.Errorf("group %s: %d members have changed roles, and %d that are promoted with them have not", g.ID, roles[true], roles[false])
		}
	}
	for s := range v.Snapshots("") {
		if groupSnap := v.GroupSnapshot(s.GroupSnapshot); s.GroupSnapshot != "" && (groupSnap == nil || !slices.Contains(groupSnap.Snapshots, s.ID) || s.Status == cairn.StatusDeleting) {
			t.Errorf("snapshot %+v is not a valid member of group snapshot %+v", s, groupSnap)
		}
	}
}

// checkIndexesMatchRebuilt compares the incrementally maintained indexes with those that a restore
// has rebuilt.
func checkIndexesMatchRebuilt(t rapid.TB, maintained, rebuilt *View) {
	t.Helper()
	for pool := range maintained.Pools() {
		for _, role := range []cairn.Role{cairn.RoleActive, cairn.RoleStandby} {
			other := func(r *cairn.Replica) bool { return r.Role != role }
			in := len(slices.DeleteFunc(slices.Collect(rebuilt.ReplicasIn(pool.ID)), other))
			on := len(slices.DeleteFunc(slices.Collect(rebuilt.ReplicasOn(pool.Node)), other))
			if maintained.CountIn(pool.ID, role) != in || maintained.CountOn(pool.Node, role) != on {
				t.Errorf("pool %s and its node count %d and %d as %s, want %d and %d", pool.ID, maintained.CountIn(pool.ID, role), maintained.CountOn(pool.Node, role), role, in, on)
			}
		}
	}
	for project := range maintained.Projects() {
		if got, want := maintained.Footprint(project), rebuilt.Footprint(project); got != want {
			t.Errorf("project %s has the footprint %+v, want %+v", project, got, want)
		}
	}
	for r := range scanRows(maintained.rules, "") {
		if share := maintained.Share(r.Share); r.Project != "" && r.Project != share.Project {
			t.Errorf("rule %s counts for project %s, but its share belongs to %s", r.ID, r.Project, share.Project)
		}
	}
	checkInstancesOnMatchesRows(t, maintained)
	checkSameIndexes(t, maintained.events, rebuilt.events)
	checkSameIndexes(t, maintained.nodes, rebuilt.nodes)
	checkSameIndexes(t, maintained.shares, rebuilt.shares)
	checkSameIndexes(t, maintained.replicas, rebuilt.replicas)
	checkSameIndexes(t, maintained.snapshots, rebuilt.snapshots)
	checkSameIndexes(t, maintained.instances, rebuilt.instances)
	checkSameIndexes(t, maintained.rules, rebuilt.rules)
	checkSameIndexes(t, maintained.tasks, rebuilt.tasks)
	checkSameIndexes(t, maintained.running, rebuilt.running)
	checkSameIndexes(t, maintained.ended, rebuilt.ended)
	checkSameIndexes(t, maintained.moves, rebuilt.moves)
	checkSameIndexes(t, maintained.requests, rebuilt.requests)
	checkSameIndexes(t, maintained.servers, rebuilt.servers)
	checkSameIndexes(t, maintained.documents, rebuilt.documents)
	checkSameIndexes(t, maintained.unplaced, rebuilt.unplaced)
	checkSameIndexes(t, maintained.groups, rebuilt.groups)
	checkSameIndexes(t, maintained.groupSnapshots, rebuilt.groupSnapshots)
}

func checkSameIndexes[R any](t rapid.TB, a, b table[R]) {
	t.Helper()
	for n := range a.raw.indexes {
		maintained, rebuilt := slices.Collect(a.raw.indexes[n].entries.From("")), slices.Collect(b.raw.indexes[n].entries.From(""))
		if !slices.Equal(maintained, rebuilt) {
			t.Errorf("index %d of %s has %q, want %q", n, a.raw.name, maintained, rebuilt)
		}
	}
}
