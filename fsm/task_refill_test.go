package fsm

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

var rebuildVerbs = map[string]func(*story, *args) Command{
	"plan-state": func(_ *story, a *args) Command {
		return &PlanStateBackups{cairn.BackupPlan{When: a.takeValue("when", ""), Keep: a.takeValue("keep", ""), Repository: a.takeValue("to", "")}, a.takeValue("salt", "")}
	},
	"record-state": func(s *story, _ *args) Command { return &RecordStateBackup{s.m.View().StateBackups().RequestedAt} },
	"ownership":    func(_ *story, a *args) Command { return &SetOwnership{a.hasFlag("confirmed")} },
	"rebuild-cluster": func(s *story, a *args) Command {
		return newRebuild(s.m.View(), "new", cairn.ShareID(a.takeValue("unsaved", "")), 0)
	},
	"resume-refill": func(_ *story, a *args) Command {
		return &ResumeRefill{cairn.ShareID(a.positionalArg(0)), "offsite", "b2", a.parseSize(a.takeValue("size", "1GiB"))}
	},
}

// newRebuild returns a rebuild on the first node, in which all shares but one have a backup.
func newRebuild(v *View, prefix string, unsaved cairn.ShareID, size int64) *RebuildCluster {
	c := &RebuildCluster{State: RestoreState{Node: firstRow(v.Nodes()).ID}}
	for _, s := range v.SharesToRefill() {
		refill := Refill{Share: s.ID, Task: cairn.TaskID(fmt.Sprint(prefix, "-", s.ID)), Size: size}
		if s.ID != unsaved {
			refill.Repository, refill.Backup = "offsite", "b1"
		}
		for range v.ReplicasOf(s.ID) {
			refill.Replicas = append(refill.Replicas, cairn.ReplicaID(fmt.Sprint(refill.Task, "-", len(refill.Replicas))))
		}
		c.Refills = append(c.Refills, refill)
	}
	return c
}

// TestAnyStateCanBeRebuilt rebuilds twice, because the state may be saved during a rebuild.
func TestAnyStateCanBeRebuilt(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		h := &history{T: t, a: newThreeNodeMachine(t), b: newThreeNodeMachine(t)}
		if rapid.Bool().Draw(t, "mirrored") {
			h.focus, h.rng = "m1", rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "choices"), 0))
			h.createMirroredVolume()
			for h.n = 1; h.n <= 80; h.n++ {
				tryApply(t, h.a, Meta{At: int64(h.n + 1)}, h.randomMirrorCommand())
			}
		} else {
			for range 80 {
				h.applyRandomCommand()
			}
		}
		before := h.a.View()
		for _, prefix := range []string{"first", "second"} {
			mustApply(t, h.a, newRebuild(h.a.View(), prefix, "", 2<<30))
			v := h.a.View()
			checkMachineInvariants(t, h.a)
			checkReplicaInvariants(t, v)
			checkMirrorInvariants(t, v)
			checkGroupInvariants(t, v)
			for _, s := range before.SharesToRefill() {
				if !v.IsRestoreIncomplete(s.ID) {
					t.Errorf("%s does not wait for its data", s.Ref())
				}
				if !s.IsVolume() && len(slices.Collect(v.RulesOf(s.ID, ""))) != len(slices.Collect(before.RulesOf(s.ID, ""))) {
					t.Errorf("%s has lost rules", s.Ref())
				}
			}
			for r := range v.Replicas() {
				if before.Replica(r.ID) != nil {
					t.Errorf("%s of the lost cluster remains", r.Ref())
				}
			}
		}
	})
}
