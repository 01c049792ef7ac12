package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const creationTimeout = 10 * time.Second

// TestFailedCreationMovesToAnotherPool checks that a share whose creation fails is retried in
// another pool after a timeout, and that the timeout grows with each attempt.
func TestFailedCreationMovesToAnotherPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		for i := range 3 {
			f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		defer f.startTerm(f.newLeader())()
		setNoSpace := func(h *cairn.ReplicaHave) {
			h.Presence, h.Size, h.Fault = cairn.Absent, 0, cairn.Fault{Code: cairn.FaultNoSpace, Message: "full"}
		}
		reportActive := func(edit func(*cairn.ReplicaHave)) {
			row := f.View().Replica(f.View().Share("a").Active)
			have := cairn.ReplicaHave{Presence: cairn.Present, Size: row.Want.Size}
			edit(&have)
			f.mustApply(&fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: have})
		}
		f.mustApply(createShareCommand("a", "manual", 1))
		f.reportReplica("a", 1, setNoSpace)
		advanceTime(creationTimeout - time.Second)
		f.wantProposedCommands()
		advanceTime(2 * time.Second)
		f.wantProposedCommands("make a in n3/p")
		f.reportReplica("a", 1, func(h *cairn.ReplicaHave) { h.Presence = cairn.Absent })
		reportActive(setNoSpace)
		advanceTime(creationTimeout)
		f.wantProposedCommands()
		advanceTime(creationTimeout)
		f.wantProposedCommands("make a in n2/p")
		reportActive(func(*cairn.ReplicaHave) {})
		if s := f.View().Share("a"); s.Status != cairn.StatusAvailable {
			t.Errorf("the share is %s", s.Status)
		}
	})
}
