package policy

import (
	"cmp"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestRetiringThirdReplica retires a node of a volume on n1, n2 and n3. The other pools are frozen.
func TestRetiringThirdReplica(t *testing.T) {
	type events = []repairEvent
	retire := func(node cairn.NodeID) repairEvent { return applied(&fsm.Retire{Node: node}) }
	thaw := applied(&fsm.FreezePool{Pool: "n4/p"})
	for name, tc := range map[string]struct {
		kind   string
		events events
		want   string // "" if the replica is retained or moves
	}{
		"nothing retires":         {},
		"a mirror retires":        {events: events{retire("n3")}, want: "remove"},
		"the primary retires":     {events: events{retire("n1")}, want: "it is the active replica"},
		"another mirror is down":  {events: events{retire("n3"), nodesDown(time.Second, "n2")}, want: "too few replicas are in sync"},
		"two nodes retire":        {events: events{retire("n3"), retire("n2")}},
		"only the pool retires":   {events: events{applied(&fsm.Retire{Pool: "n3/p"})}},
		"another node has a pool": {events: events{thaw, retire("n3")}},
		"that node is down":       {events: events{thaw, retire("n3"), nodesDown(time.Second, "n4")}},
		"the type needs three":    {kind: cairn.MirroredType, events: events{retire("n3")}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newRepairCluster(t)
			c.addVolume("v", cmp.Or(tc.kind, cairn.PairType), 1<<30, "n1", "n2", "n3")
			c.run(&fsm.FreezePool{Pool: "n4/p", Frozen: true}, &fsm.FreezePool{Pool: "n5/p", Frozen: true}, &fsm.FreezePool{Pool: "n6/p", Frozen: true})
			for _, event := range tc.events {
				event(c)
			}
			got, view := "", c.View()
			if third := view.RetiringThirdReplica(view.Share("v")); third != nil {
				got = cmp.Or(ThirdReplicaDelay(view, third).Cause, "remove")
			}
			if got != tc.want {
				t.Errorf("got %q, want %q", got, tc.want)
			}
			result := c.Draft().Try(fsm.Meta{At: c.now.UnixNano()}, &fsm.AdvanceMove{Node: "n1", Share: "v"})
			if (result.Err == nil) != (tc.want == "remove") {
				t.Errorf("the removal returns %v", result.Err)
			}
		})
	}
}
