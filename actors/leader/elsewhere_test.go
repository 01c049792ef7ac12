package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const creationPatience = 10 * time.Second

// TestElsewhere: a share that cannot be made gets another pool after a while, and the next one after a longer while.
func TestElsewhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		for i := range 3 {
			f.must(&fsm.RegisterNode{Node: cairn.Node{ID: nodeID(i + 1), Name: string(nodeID(i + 1)), Address: "a", CommandVersion: fsm.CurrentVersion}})
		}
		defer f.lead(f.controller())()
		fails := func(h *cairn.ReplicaHave) {
			h.Presence, h.Size, h.Fault = cairn.Absent, 0, cairn.Fault{Code: cairn.FaultNoSpace, Message: "full"}
		}
		active := func(edit func(*cairn.ReplicaHave)) {
			row := f.View().Replica(f.View().Share("a").Active)
			have := cairn.ReplicaHave{Presence: cairn.Present, Size: row.Want.Size}
			edit(&have)
			f.must(&fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: have})
		}
		f.must(createShare("a", "manual", 1))
		f.report("a", 1, fails)
		after(creationPatience - time.Second)
		f.wantCommands()
		after(2 * time.Second)
		f.wantCommands("make a in n3/p")
		f.report("a", 1, func(h *cairn.ReplicaHave) { h.Presence = cairn.Absent })
		active(fails)
		after(creationPatience)
		f.wantCommands()
		after(creationPatience)
		f.wantCommands("make a in n2/p")
		active(func(*cairn.ReplicaHave) {})
		if s := f.View().Share("a"); s.Status != cairn.StatusAvailable {
			t.Errorf("the share is %s", s.Status)
		}
	})
}
