package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// TestVerification checks the task "it", and whether a replica is retained, after each script.
func TestVerification(t *testing.T) {
	const (
		remove  = "remove-replica r-v1-2 verify request=it;"
		differs = "compared r-v1-2 difference=x;"
		move    = "move v1 r-v1-2 r-next n3/fast task=it; report r-next present in-sync; advance-move n1 v1 it verify;"
		advance = "advance-move n1 v1 it verify;"
		// The volume db is left with its primary and the mirror r-db-2.
		pair   = "retype s-db local; remove-replica r-db-3 verify; report r-db-3 absent;"
		last   = pair + "remove-replica r-db-2 verify request=it;"
		retype = "retype s-db disks verify request=it;"
		clean  = "scrub db s1; scrubbed s1 complete;"
		dirty  = "scrub db s1; scrubbed s1 complete differences=1;"
	)
	for _, test := range []struct {
		name, script string
		replica      cairn.ReplicaID
		isRetained   bool
		task         string // a part of the state, the step and the fault
		err          error
	}{
		{"removal waits", remove, "r-v1-2", true, "running verifying", nil},
		{"and cannot end early", remove + "verified it", "r-v1-2", true, "running verifying", cairn.ErrStale},
		{"obstacle", remove + "compared r-v1-2 obstacle=hangs", "r-v1-2", true, "cannot compare the replicas: hangs", nil},
		{"equal", remove + "compared r-v1-2; verified it", "r-v1-2", false, "running deleting", nil},
		{"different", remove + differs + "verified it", "r-v1-2", true, "remove the other by force", nil},
		{"different, and then dead", remove + differs + "verified it; node-state n2 down; remove-replica r-v1-2 verify", "r-v1-2", true, "failed", cairn.ErrPrecondition},
		{"different, and forced", remove + differs + "verified it; remove-replica r-v1-2 force", "r-v1-2", false, "failed", nil},
		{"dead", "node-state n2 down;" + remove, "r-v1-2", false, "succeeded", nil},
		{"dies meanwhile", remove + "node-state n2 down; verified it", "r-v1-2", false, "succeeded", nil},
		{"corrupt", "mark-corrupt r-v1-2;" + remove, "r-v1-2", false, "running deleting", nil},
		{"cancelled", remove + "stop v1 it", "r-v1-2", true, "cancelled", nil},

		{"move waits", move + advance, "r-v1-2", true, "running", cairn.ErrBusy},
		{"move ends", move + "compared r-v1-2;" + advance, "r-v1-2", false, "running", nil},
		{"move finds a difference", move + differs + advance, "r-v1-2", true, "remove the other by force", cairn.ErrPrecondition},
		{"which outlasts the node", move + differs + "node-state n2 down;" + advance, "r-v1-2", true, "succeeded", nil},
		{"force ends the move", move + differs + "remove-replica r-v1-2 force; report r-v1-2 absent", "r-v1-2", false, "succeeded", nil},

		{"two mirrors remain", "remove-replica r-db-3 verify request=it", "r-db-3", false, "running deleting", nil},
		{"last mirror", last + clean + "verified it", "r-db-2", false, "running deleting", nil},
		{"scrub started too early", pair + "scrub db s1; remove-replica r-db-2 verify request=it; scrubbed s1 complete; verified it", "r-db-2", true, "running verifying", cairn.ErrStale},
		{"scrub leaves damage", last + dirty + "verified it", "r-db-2", true, "may be needed", nil},

		{"retype waits", retype + "verified it", "r-db-2", true, "running verifying", cairn.ErrStale},
		{"retype follows the scrub", retype + clean + "verified it", "r-db-2", false, "running converting", nil},
		{"retype fails", retype + dirty + "verified it", "r-db-2", true, "needs its checksums", nil},
		{"retype is cancelled", retype + "stop s-db it;" + clean + "verified it", "r-db-2", true, "cancelled", cairn.ErrStale},
		{"retype is replaced", retype + "retype s-db local verify", "r-db-2", true, "cancelled", nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			script := "create-type none format=block snapshots;" + strings.ReplaceAll(test.script, "retype s-db disks", "retype s-db none")
			v, err := runMirroredScript(t, script)
			if !errors.Is(err, test.err) {
				t.Fatalf("got %v, want %v", err, test.err)
			}
			task := v.DescribeTask(v.TaskByID("it"))
			if got := strings.Join([]string{string(task.State), task.Step, task.Fault.Message}, " "); !strings.Contains(got, test.task) || v.isRetained(test.replica) != test.isRetained {
				t.Errorf("the task is %q, and the replica is retained: %t", got, v.isRetained(test.replica))
			}
			wantsCondition := strings.Contains(test.script, differs) && test.isRetained
			if got := hasConditionWithReason(v, cairn.ReasonReplicasDiffer); got != wantsCondition && !strings.Contains(test.script, dirty) {
				t.Errorf("has the condition: %t", got)
			}
		})
	}
}

func hasConditionWithReason(v *View, reason cairn.Reason) bool {
	for c := range v.Conditions() {
		if c.Reason == reason {
			return true
		}
	}
	return false
}

func TestRetypeDoesNotWaitForLostMirrors(t *testing.T) {
	_, err := runMirroredScript(t, "node-state n2 down; node-state n3 down; retype s-db disks verify request=it")
	if !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "first give it type local") {
		t.Errorf("got %v", err)
	}
}
