package fsm

import (
	"bytes"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// checkState holds a machine's state against everything that can be computed from its rows.
func checkState(t rapid.TB, m *Machine) {
	t.Helper()
	v := m.View()
	if got, want := v.Digest(), recomputed(v); got != want {
		t.Errorf("digest %016x, but the rows have %016x", got, want)
	}
	checkUsage(t, v)
	checkReferences(t, v)
	checkReplication(t, v)
	checkGroups(t, v)
	again := restored(t, m)
	if again.View().Digest() != v.Digest() || again.View().Index() != v.Index() {
		t.Errorf("restored: digest %016x at %d, want %016x at %d", again.View().Digest(), again.View().Index(), v.Digest(), v.Index())
	}
	if !bytes.Equal(stream(t, again), stream(t, m)) {
		t.Error("the snapshot of a restored machine has other bytes")
	}
	checkIndexes(t, v, again.View())
}

// recomputed builds the digest from nothing but the rows.
func recomputed(v *View) (digest uint64) {
	for _, table := range v.tables() {
		for key, data := range table.encoded() {
			digest ^= rowHash(table.tableName(), key, data)
		}
	}
	return digest
}

func stream(t rapid.TB, m *Machine) []byte {
	t.Helper()
	var buf bytes.Buffer
	n, err := m.Snapshot().WriteTo(&buf)
	if err != nil || n != int64(buf.Len()) {
		t.Fatalf("WriteTo returned %d, %v for %d bytes", n, err, buf.Len())
	}
	return buf.Bytes()
}

func restored(t rapid.TB, m *Machine) *Machine {
	t.Helper()
	again := New()
	if err := again.Restore(bytes.NewReader(stream(t, m))); err != nil {
		t.Fatal(err)
	}
	return again
}

// checkUsage counts usage and provisioning anew: they are kept up to date in small steps, so a forgotten step shows here.
func checkUsage(t rapid.TB, v *View) {
	t.Helper()
	usage, promised := map[cairn.ProjectID]cairn.Usage{}, map[cairn.PoolID]provision{}
	for s := range v.shares.all("") {
		u := usage[s.Project]
		for r := range v.ReplicasOf(s.ID) {
			sum := promised[r.Pool]
			if sum.Pool = r.Pool; s.Bin.At != 0 {
				sum.Binned += max(s.Size, r.Want.Size)
			} else {
				sum.Bytes += max(s.Size, r.Want.Size)
			}
			promised[r.Pool] = sum
			if m := v.Move(s.ID); s.Bin.At != 0 || m != nil && m.To == r.ID && m.State != cairn.TaskSucceeded {
				continue // the quota counts what moves once
			}
			u.Bytes += max(s.Size, r.Want.Size)
			if s.Volume() {
				u.Volumes.Bytes += max(s.Size, r.Want.Size)
			}
		}
		if s.Bin.At != 0 {
			continue
		}
		u.Project, u.Shares = s.Project, u.Shares+1
		if s.Volume() {
			u.Volumes.Shares++
		}
		usage[s.Project] = u
	}
	for s := range v.Snapshots("") {
		if v.Share(s.Share).Bin.At != 0 {
			continue
		}
		u := usage[s.Project]
		u.Snapshots, u.SnapshotBytes = u.Snapshots+1, u.SnapshotBytes+s.Size
		if v.Share(s.Share).Volume() {
			u.Volumes.Snapshots, u.Volumes.SnapshotBytes = u.Volumes.Snapshots+1, u.Volumes.SnapshotBytes+s.Size
		}
		usage[s.Project] = u
	}
	if len(usage) != v.usage.len() || len(promised) != v.provisioned.len() {
		t.Errorf("%d rows of usage and %d of provisioning, want %d and %d", v.usage.len(), v.provisioned.len(), len(usage), len(promised))
	}
	for project, want := range usage {
		if got := v.Usage(project); got != want {
			t.Errorf("usage %+v, want %+v", got, want)
		}
	}
	for pool, want := range promised {
		if got := v.provisioned.get(string(pool)); got == nil || *got != want {
			t.Errorf("promised %+v, want %+v", got, want)
		}
	}
}

// checkReferences looks for rows that point to nothing: the leaks of a state machine.
func checkReferences(t rapid.TB, v *View) {
	t.Helper()
	for s := range v.shares.all("") {
		if v.Replica(s.Active) == nil {
			t.Errorf("share %s has no active replica", s.ID)
		}
		if t1 := v.Type(s.Type); t1 == nil || t1.Retired && s.Bin.At == 0 {
			t.Errorf("share %s has type %s: %+v", s.ID, s.Type, t1)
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
		if v.Share(s.Share) == nil || first(v.InstancesOf(s.ID)) == nil {
			t.Errorf("snapshot %s has no share or no instance", s.ID)
		}
	}
	for i := range v.instances.all("") {
		copied := first(v.SharesFrom(i.Snapshot)) // has a snapshot that is no row, while it is being made
		if v.Replica(i.Replica) == nil || v.Snapshot(i.Snapshot) == nil && i.Want == cairn.Present && (copied == nil || copied.Status == cairn.StatusAvailable) {
			t.Errorf("instance %s/%s has no snapshot or no replica", i.Snapshot, i.Replica)
		}
	}
	for o := range v.origins.all("") {
		if v.Snapshot(o.Snapshot) == nil {
			t.Errorf("origin of snapshot %s, which is gone", o.Snapshot)
		}
	}
	for r := range v.rules.all("") {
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
		if text := e.Message(); text == "" || strings.Contains(text, "%!") { // as fmt marks arguments that do not fit
			t.Errorf("event %s/%s with %q says %q", e.Kind, e.Variant, e.Args, text)
		}
		next++
	}
}

// checkReplication holds roles, states, epochs and wishes of replicas against each other.
func checkReplication(t rapid.TB, v *View) {
	t.Helper()
	for s := range v.shares.all("") {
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
			if nodes[r.Node] && !moves {
				t.Errorf("share %s has two replicas on node %s", s.ID, r.Node)
			}
			nodes[r.Node] = nodes[r.Node] || !moves
			if r.Want.Sealed != (isActive && promoting && task.Replica != r.ID) || r.Want.SyncTo != "" && !(promoting && task.Replica == r.ID && !isActive) {
				t.Errorf("replica %s: wants %+v with task %+v", r.ID, r.Want, task)
			}
			if r.Want.CheckOnly && (r.Want.Revert == "" || !task.Running() || task.Kind != cairn.TaskRevert || v.Node(r.Node).State != cairn.NodeUp) {
				t.Errorf("replica %s: checks a revert to %q with task %+v", r.ID, r.Want.Revert, task)
			}
			if corrupt := !r.Corrupt.Healthy(); corrupt && r.State != cairn.ReplicaOutOfSync || r.Want.Discard && !corrupt {
				t.Errorf("replica %s: is %s, wants %+v, corrupt: %+v", r.ID, r.State, r.Want, r.Corrupt)
			}
			if !isActive && r.Want.Revert != "" {
				t.Errorf("standby %s is to be reverted", r.ID)
			}
			if s.Status == cairn.StatusDeleting && (r.Want.Presence == cairn.Present || r.Want.Keep != cairn.Keep{}) {
				t.Errorf("replica %s of a share that is being deleted: wants %+v", r.ID, r.Want)
			}
			if r.State == cairn.ReplicaInSync && s.Status != cairn.StatusDeleting {
				checkInSync(t, v, r)
			}
		}
		if m := v.Move(s.ID); m.Running() && (v.Replica(m.From) == nil || v.Replica(m.To) == nil) {
			t.Errorf("share %s moves from or to a replica that is gone: %+v", s.ID, m)
		}
		if task.Running() && task.Kind == cairn.TaskPromote {
			if to := v.Replica(task.Replica); to == nil || to.Share != s.ID || to.Want.Presence != cairn.Present {
				t.Errorf("share %s is to be promoted to %s: %+v", s.ID, task.Replica, to)
			}
		}
		checkAcknowledged(t, v, s)
	}
}

func checkInSync(t rapid.TB, v *View, r *cairn.Replica) {
	t.Helper()
	if r.Want.Presence != cairn.Present || r.Have.Presence != cairn.Present || r.Want.Keep != (cairn.Keep{}) || v.Node(r.Node).State != cairn.NodeUp {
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

// checkAcknowledged: of a snapshot that was acknowledged the active replica has a copy, or a fault says that it has lost it:
// it would cut one that it is said never to have had. While replicas are compared, it cuts nothing. Nobody is asked for a diverged one that does not have it.
func checkAcknowledged(t rapid.TB, v *View, s *cairn.Share) {
	t.Helper()
	for snap := range v.SnapshotsOf(s.ID) {
		if i := v.Instance(snap.ID, s.Active); snap.Status == cairn.StatusAvailable && !snap.Diverged && !v.comparing(s) &&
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

// checkGroups: a group snapshot has all of its snapshots until it has been available, they are of one moment, and none of them counts before that is
// certain.
func checkGroups(t rapid.TB, v *View) {
	t.Helper()
	for of := range v.groupSnapshots.all("") {
		if v.Group(of.Group) == nil || (of.State == cairn.GroupSnapshotError) != (len(of.Snapshots) == 0 && !of.Fault.Healthy()) {
			t.Errorf("group snapshot %+v", of)
		}
		for _, id := range of.Snapshots {
			switch snap := v.Snapshot(id); {
			case snap == nil || snap.GroupSnapshot != of.ID:
				if of.State != cairn.GroupSnapshotAvailable {
					t.Errorf("group snapshot %s is %s without snapshot %s", of.ID, of.State, id)
				}
			case (of.State == cairn.GroupSnapshotAvailable) != (snap.Status == cairn.StatusAvailable):
				t.Errorf("group snapshot %s is %s with a snapshot that is %s", of.ID, of.State, snap.Status)
			case !of.State.Pending() && snap.CreatedAt != of.CreatedAt:
				t.Errorf("group snapshot %s is of %d, and snapshot %s of %d", of.ID, of.CreatedAt, id, snap.CreatedAt)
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
		if of := v.GroupSnapshot(s.GroupSnapshot); s.GroupSnapshot != "" && (of == nil || !slices.Contains(of.Snapshots, s.ID) || s.Status == cairn.StatusDeleting) {
			t.Errorf("snapshot %+v is not of group snapshot %+v", s, of)
		}
	}
}

// checkIndexes compares the indexes, which are kept in small steps, with those that a restore has built anew.
func checkIndexes(t rapid.TB, kept, built *View) {
	t.Helper()
	for pool := range kept.Pools() {
		for _, role := range []cairn.Role{cairn.RoleActive, cairn.RoleStandby} {
			other := func(r *cairn.Replica) bool { return r.Role != role }
			in := len(slices.DeleteFunc(slices.Collect(built.ReplicasIn(pool.ID)), other))
			on := len(slices.DeleteFunc(slices.Collect(built.ReplicasOn(pool.Node)), other))
			if kept.CountIn(pool.ID, role) != in || kept.CountOn(pool.Node, role) != on {
				t.Errorf("pool %s and its node count %d and %d as %s, want %d and %d", pool.ID, kept.CountIn(pool.ID, role), kept.CountOn(pool.Node, role), role, in, on)
			}
		}
	}
	for project := range kept.Projects() {
		if got, want := kept.Footprint(project), built.Footprint(project); got != want {
			t.Errorf("project %s has the footprint %+v, want %+v", project, got, want)
		}
	}
	for r := range kept.rules.all("") {
		if share := kept.Share(r.Share); r.Project != "" && r.Project != share.Project {
			t.Errorf("rule %s counts for project %s, but its share belongs to %s", r.ID, r.Project, share.Project)
		}
	}
	sameIndexes(t, kept.events, built.events)
	sameIndexes(t, kept.nodes, built.nodes)
	sameIndexes(t, kept.shares, built.shares)
	sameIndexes(t, kept.replicas, built.replicas)
	sameIndexes(t, kept.snapshots, built.snapshots)
	sameIndexes(t, kept.instances, built.instances)
	sameIndexes(t, kept.rules, built.rules)
	sameIndexes(t, kept.tasks, built.tasks)
	sameIndexes(t, kept.running, built.running)
	sameIndexes(t, kept.ended, built.ended)
	sameIndexes(t, kept.moves, built.moves)
	sameIndexes(t, kept.requests, built.requests)
	sameIndexes(t, kept.groups, built.groups)
	sameIndexes(t, kept.groupSnapshots, built.groupSnapshots)
}

func sameIndexes[R any](t rapid.TB, a, b *table[R]) {
	t.Helper()
	for n := range a.indexes {
		kept, built := slices.Collect(a.indexes[n].entries.From("")), slices.Collect(b.indexes[n].entries.From(""))
		if !slices.Equal(kept, built) {
			t.Errorf("index %d of %s has %q, want %q", n, a.name, kept, built)
		}
	}
}
