package fsm

import (
	"errors"
	"fmt"
	"testing"

	"github.com/cairn-storage/cairn"
)

// newMachineWithStandby returns a machine with share s1, its active replica r-s1 on n1, and the
// standby r-second on n2, which has not reported yet.
func newMachineWithStandby(t *testing.T) *Machine {
	t.Helper()
	m := newSmallMachine(t)
	mustApply(t, m, &DeleteSnapshot{ID: "p1"})
	applyReplicaReport(t, m, "r-s1", cairn.Present, SnapshotHave{Snapshot: "p1", Have: cairn.Absent})
	mustApply(t, m, &DeleteShare{ID: "s1"})
	applyReplicaReport(t, m, "r-s1", cairn.Absent)
	addSecondNode(t, m)
	mustApply(t, m, &CreateType{cairn.ShareType{
		Name: "twin", Format: cairn.FormatFiles, Replication: cairn.ReplicationReadable, Snapshots: true, Revert: true,
	}})
	share := newCreateShareCommand("s1", 1<<30)
	share.Share.Type = "twin"
	mustApply(t, m, share)
	applyReplicaReport(t, m, "r-s1", cairn.Present)
	mustApply(t, m, &AddReplica{Share: "s1", Replica: Placement{ID: "r-second", Pool: "n2/fast"}})
	checkMachineInvariants(t, m)
	return m
}

func addSecondNode(t *testing.T, m *Machine) {
	t.Helper()
	mustApply(t, m, &CreateJoinToken{cairn.JoinToken{ID: "k", Node: "n2", Name: "n2", SecretHash: hashOf("s"), ExpiresAt: 1 << 40}})
	mustApply(t, m, &ConsumeJoinToken{ID: "k", SecretHash: hashOf("s"), KeyHash: hashOf("k")})
	mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: "n2", Name: "n2", Address: "a", CommandVersion: 1}})
	mustApply(t, m, &RegisterPools{Node: "n2", Pools: []cairn.Pool{newBigPool("n2", "fast")}})
}

// applyReplicaReport applies a report for the current generation with the desired size. A standby
// reports that it is in sync.
func applyReplicaReport(t *testing.T, m *Machine, id cairn.ReplicaID, presence cairn.Presence, snapshots ...SnapshotHave) {
	t.Helper()
	r := m.View().Replica(id)
	mustApply(t, m, &ReportReplica{
		Node: r.Node, Replica: id, Generation: r.Generation, Epoch: r.Epoch,
		Have:      cairn.ReplicaHave{Presence: presence, Size: r.Want.Size, InSync: r.Role == cairn.RoleStandby},
		Snapshots: snapshots,
	})
	checkMachineInvariants(t, m)
}

func TestResizeWaitsForAllReplicas(t *testing.T) {
	m := newMachineWithStandby(t)
	applyReplicaReport(t, m, "r-second", cairn.Present)
	mustApply(t, m, &ResizeShare{ID: "s1", Size: 2 << 30, Task: "t"})
	if used := m.View().Provisioned("n2/fast"); used != 2<<30 {
		t.Errorf("the second pool has %d bytes provisioned", used)
	}
	applyReplicaReport(t, m, "r-s1", cairn.Present)
	if v := m.View(); v.Share("s1").Size != 1<<30 || !v.Task("s1").Running() {
		t.Error("the share was resized before its second replica")
	}
	applyReplicaReport(t, m, "r-second", cairn.Present)
	if v := m.View(); v.Share("s1").Size != 2<<30 || v.Task("s1").State != cairn.TaskSucceeded {
		t.Error("the share was not resized")
	}
}

// TestResizeFinishesWhenStandbyLeaves checks that a resize that waits only for a standby finishes
// when the standby is down or removed, because no further report would arrive.
func TestResizeFinishesWhenStandbyLeaves(t *testing.T) {
	for name, leave := range map[string]func(m *Machine){
		"node goes down":             func(m *Machine) { mustApply(t, m, &SetNodeState{Node: "n2", State: cairn.NodeDown}) },
		"replica is removed":         func(m *Machine) { mustApply(t, m, &RemoveReplica{Replica: "r-second"}) },
		"node is removed":            func(m *Machine) { mustApply(t, m, &RemoveNode{Node: "n2", Force: true}) },
		"replica is reported absent": func(m *Machine) { applyReplicaReport(t, m, "r-second", cairn.Absent) },
	} {
		t.Run(name, func(t *testing.T) {
			m := newMachineWithStandby(t)
			applyReplicaReport(t, m, "r-second", cairn.Present)
			mustApply(t, m, &ResizeShare{ID: "s1", Size: 2 << 30, Task: "t"})
			mustApply(t, m, &AllowAccess{Rule: cairn.AccessRule{ID: "late", Share: "s1", Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}})
			applyReplicaReport(t, m, "r-s1", cairn.Present)
			leave(m)
			checkMachineInvariants(t, m)
			v := m.View()
			if v.Share("s1").Size != 2<<30 || v.Task("s1").State != cairn.TaskSucceeded {
				t.Errorf("the resize still waits: %+v", v.Task("s1"))
			}
			if active := v.Replica("r-s1"); v.Rule("late").State != cairn.RuleApplying || active.Settled() {
				t.Errorf("rule state = %s, active replica settled = %v; want applying, false", v.Rule("late").State, active.Settled())
			}
		})
	}
}

// TestOnlyActiveReplicaConfirmsRules checks that a standby's report may dispatch queued rule
// changes, but does not confirm them.
func TestOnlyActiveReplicaConfirmsRules(t *testing.T) {
	m := newMachineWithStandby(t)
	applyReplicaReport(t, m, "r-second", cairn.Present)
	mustApply(t, m, &ResizeShare{ID: "s1", Size: 2 << 30, Task: "t"})
	mustApply(t, m, &AllowAccess{Rule: cairn.AccessRule{ID: "late", Share: "s1", Kind: cairn.AccessIP, Who: "10.0.0.1", Level: cairn.AccessRW}})
	applyReplicaReport(t, m, "r-s1", cairn.Present)
	before := m.View().Replica("r-s1")
	applyReplicaReport(t, m, "r-second", cairn.Present)
	late := &ReportReplica{
		Node: "n1", Replica: "r-s1", Generation: before.Generation, Epoch: before.Epoch,
		Have: cairn.ReplicaHave{Presence: cairn.Present, Size: 2 << 30},
	}
	if r := tryApply(t, m, Meta{}, late); !errors.Is(r.Err, cairn.ErrStale) {
		t.Errorf("report that predates the rule's dispatch: %v, want %v", r.Err, cairn.ErrStale)
	}
	applyReplicaReport(t, m, "r-s1", cairn.Present)
	if state := m.View().Rule("late").State; state != cairn.RuleActive {
		t.Errorf("rule state = %s, want active", state)
	}
	if state := m.View().Replica("r-second").State; state != cairn.ReplicaInSync {
		t.Errorf("standby state = %s after a rule change, want in_sync", state)
	}
}

// TestOnlyActiveReplicaReverts checks that standbys do not revert by themselves, but receive the
// revert like any other write.
func TestOnlyActiveReplicaReverts(t *testing.T) {
	m := newMachineWithStandby(t)
	applyReplicaReport(t, m, "r-second", cairn.Present)
	mustApply(t, m, &CreateSnapshot{cairn.Snapshot{ID: "p2", Share: "s1", Name: "p2"}})
	have := SnapshotHave{Snapshot: "p2", Have: cairn.Present}
	applyReplicaReport(t, m, "r-s1", cairn.Present, have)
	if status := m.View().Snapshot("p2").Status; status != cairn.StatusCreating {
		t.Errorf("with one of two instances the snapshot is %s", status)
	}
	applyReplicaReport(t, m, "r-second", cairn.Present, have)
	mustApply(t, m, &RevertShare{ID: "s1", Snapshot: "p2", Task: "t"})
	if v := m.View(); v.Replica("r-s1").Want.Revert != "p2" || v.Replica("r-second").Want.Revert != "" {
		t.Error("the revert must be requested on the active replica only")
	}
	applyReplicaReport(t, m, "r-s1", cairn.Present, have)
	applyReplicaReport(t, m, "r-second", cairn.Present, have)
	if !m.View().Task("s1").Running() {
		t.Error("the revert finished before the active replica was served again")
	}
	applyReplicaReport(t, m, "r-s1", cairn.Present, have)
	if m.View().Task("s1").Running() {
		t.Error("the revert did not finish")
	}
	mustApply(t, m, &DeleteSnapshot{ID: "p2"})
	applyReplicaReport(t, m, "r-s1", cairn.Present, SnapshotHave{Snapshot: "p2", Have: cairn.Absent})
	if m.View().Snapshot("p2") == nil {
		t.Error("the snapshot was removed while an instance remained")
	}
	applyReplicaReport(t, m, "r-second", cairn.Present, SnapshotHave{Snapshot: "p2", Have: cairn.Absent})
	if m.View().Snapshot("p2") != nil {
		t.Error("the snapshot was not removed")
	}
}

// TestShareIsRemovedWithLastReplica checks both orders of replica deletion. The active replica's
// row must stay until the end.
func TestShareIsRemovedWithLastReplica(t *testing.T) {
	for _, order := range [][]cairn.ReplicaID{{"r-s1", "r-second"}, {"r-second", "r-s1"}} {
		m := newMachineWithStandby(t)
		applyReplicaReport(t, m, "r-second", cairn.Present)
		mustApply(t, m, &DeleteShare{ID: "s1"})
		applyReplicaReport(t, m, order[0], cairn.Absent)
		if v := m.View(); v.Share("s1") == nil || v.Replica("r-s1") == nil || v.Usage("web").Shares != 1 {
			t.Errorf("%v: the share was removed with its first replica", order)
		}
		applyReplicaReport(t, m, order[1], cairn.Absent)
		if v := m.View(); v.Share("s1") != nil || v.Usage("web") != (cairn.Usage{Project: "web"}) {
			t.Errorf("%v: the share was not removed with its last replica", order)
		}
	}
}

func TestRemovedNodeLosesOnlyItsReplica(t *testing.T) {
	m := newMachineWithStandby(t)
	if r := tryApply(t, m, Meta{}, &RemoveNode{Node: "n2"}); !errors.Is(r.Err, cairn.ErrInUse) {
		t.Errorf("%v, want %v", r.Err, cairn.ErrInUse)
	}
	if r := tryApply(t, m, Meta{}, &RemoveNode{Node: "n1", Force: true}); !errors.Is(r.Err, cairn.ErrPrecondition) {
		t.Errorf("the node of the active replica: %v, want %v", r.Err, cairn.ErrPrecondition)
	}
	mustApply(t, m, &RemoveNode{Node: "n2", Force: true})
	checkMachineInvariants(t, m)
	if v := m.View(); v.Share("s1") == nil || v.Replica("r-second") != nil || v.Replica("r-s1") == nil {
		t.Error("the share should be left with its first replica")
	}
}

// TestDeletingShareDoesNotBlockNodeRemoval checks that a dead node can be removed while a share on
// it is being deleted, and that the share is removed with its last replica.
func TestDeletingShareDoesNotBlockNodeRemoval(t *testing.T) {
	for _, c := range []struct {
		name   string
		before []cairn.ReplicaID // replicas that are deleted before the node is removed
		remove cairn.NodeID
		after  []cairn.ReplicaID
	}{
		{"active node, before any replica is deleted", nil, "n1", []cairn.ReplicaID{"r-second"}},
		{"active node, after the standby is deleted", []cairn.ReplicaID{"r-second"}, "n1", nil},
		{"active node, after the active replica is deleted", []cairn.ReplicaID{"r-s1"}, "n1", []cairn.ReplicaID{"r-second"}},
		{"standby node, before any replica is deleted", nil, "n2", []cairn.ReplicaID{"r-s1"}},
		{"standby node, after the active replica is deleted", []cairn.ReplicaID{"r-s1"}, "n2", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachineWithStandby(t)
			applyReplicaReport(t, m, "r-second", cairn.Present)
			mustApply(t, m, &DeleteShare{ID: "s1"})
			for _, id := range c.before {
				applyReplicaReport(t, m, id, cairn.Absent)
			}
			mustApply(t, m, &SetNodeState{Node: c.remove, State: cairn.NodeDown})
			mustApply(t, m, &RemoveNode{Node: c.remove, Force: true})
			checkMachineInvariants(t, m)
			for _, id := range c.after {
				if m.View().Share("s1") == nil {
					t.Fatal("the share was removed before its last replica")
				}
				applyReplicaReport(t, m, id, cairn.Absent)
			}
			if m.View().Share("s1") != nil {
				t.Error("the share was not removed")
			}
		})
	}
}

func TestReplicaCountIsLimited(t *testing.T) {
	m := newMachineWithStandby(t)
	for n := 3; n <= MaxReplicas+1; n++ {
		node := cairn.NodeID(fmt.Sprintf("n%d", n))
		token := cairn.TokenID("k" + string(node))
		mustApply(t, m, &CreateJoinToken{cairn.JoinToken{ID: token, Node: node, Name: string(node), SecretHash: hashOf("s"), ExpiresAt: 1 << 40}})
		mustApply(t, m, &ConsumeJoinToken{ID: token, SecretHash: hashOf("s"), KeyHash: hashOf("k")})
		mustApply(t, m, &RegisterNode{Node: cairn.Node{ID: node, Name: string(node), Address: "a", CommandVersion: 1}})
		mustApply(t, m, &RegisterPools{Node: node, Pools: []cairn.Pool{newBigPool(node, "fast")}})
		more := &AddReplica{Share: "s1", Replica: Placement{ID: "r-" + cairn.ReplicaID(node), Pool: cairn.MakePoolID(node, "fast")}}
		switch r := tryApply(t, m, Meta{}, more); {
		case n <= MaxReplicas && r.Err != nil:
			t.Errorf("replica %d: %v", n, r.Err)
		case n > MaxReplicas && !errors.Is(r.Err, cairn.ErrPrecondition):
			t.Errorf("replica %d: %v, want %v", n, r.Err, cairn.ErrPrecondition)
		}
	}
}

func TestFailedStandbyIsRetainedOnRequest(t *testing.T) {
	for flag, want := range map[string]cairn.Presence{"": cairn.Absent, "retain": cairn.Present} {
		v := expectLastCommand(t, "add-replica s-x r-new n3/san request=add "+flag+"; report r-new present fault=unsupported/no", "")
		if got := v.Replica("r-new").Want.Presence; got != want {
			t.Errorf("flag %q: the standby is to be %s, want %s", flag, got, want)
		}
	}
}
