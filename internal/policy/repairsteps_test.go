package policy

import (
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// These tests check that the state machine lets a planned repair finish.

func TestRetirementMovesAgainWithoutItsLostTarget(t *testing.T) {
	c := newRepairCluster(t)
	c.addVolume("v", cairn.MirroredType, 1<<30, "n1", "n2", "n3")
	c.run(&fsm.Retire{Node: "n2"}, &fsm.MoveShare{Share: "v", Task: "t1", From: "v-n2", To: fsm.Placement{ID: "v-n4", Pool: "n4/p"}})
	nodesDown(time.Minute, "n4")(c)
	c.run(&fsm.StopTask{Share: "v", Task: "t1"})
	if got := c.decision("v"); got != "move n2" {
		t.Errorf("after the cancellation: %q", got)
	}
	c.run(&fsm.MoveShare{Share: "v", Task: "t2", From: "v-n2", To: fsm.Placement{ID: "v-n5", Pool: "n5/p"}})
}

func TestMirrorInFailedPoolConfirmsOnlyIfNeeded(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes []cairn.NodeID
		want  []cairn.NodeID
	}{
		"enough others work": {[]cairn.NodeID{"n1", "n2", "n3", "n4"}, []cairn.NodeID{"n1", "n4"}},
		"too few others do":  {[]cairn.NodeID{"n1", "n2", "n3"}, []cairn.NodeID{"n1", "n3"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newRepairCluster(t)
			c.addVolume("v", cairn.MirroredType, 1<<30, tc.nodes...)
			c.failPool("n3")
			var got []cairn.NodeID
			for _, s := range c.View().Survivors(&fsm.RemoveReplica{Replica: "v-n2"}) {
				got = append(got, s.Replica.Node)
			}
			if slices.Sort(got); !slices.Equal(got, tc.want) {
				t.Errorf("%q must confirm their data, want %q", got, tc.want)
			}
		})
	}
}
