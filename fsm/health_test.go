package fsm

import (
	"fmt"
	"strings"
	"testing"
)

func TestConditionsOfReplicatedVolume(t *testing.T) {
	const (
		pools    = " fast:100GiB:proto~nbd slow:100GiB:proto~nbd san:100GiB:proto~iscsi:with~live_snapshot:with~fence;"
		returned = "node-state n1 down; node-state n1 up;"
		beside   = "move s-x r-x r-next n1/san2 held; report r-next present in-sync;"
	)
	for name, test := range map[string]struct{ script, share, want string }{
		"its primary has returned":         {returned, "s-db", "unavailable/resuming"},
		"only a mirror has reported":       {returned + "report r-db-2 present", "s-db", "unavailable/resuming"},
		"the primary has reported":         {returned + "report r-db present", "s-db", ""},
		"it has reported a fault":          {returned + "report r-db present fault=unknown/m", "s-db", "unavailable/replica_fault"},
		"it has handed over":               {returned + "mirrors r-db successor=r-db-2", "s-db", "unavailable/resuming"},
		"it is down again":                 {returned + "node-state n1 down", "s-db", "unavailable/node_down"},
		"it replicates asynchronously":     {returned, "s-x", "degraded/resuming"},
		"a standby is left elsewhere":      {"add-replica s-x r-next n3/san; report r-next present in-sync; node-state n2 down", "s-x", "degraded/standby_down"},
		"one is left beside the active":    {beside + "node-state n2 down", "s-x", "at_risk/standby_down"},
		"two mirrors are left on one node": {"move s-db r-db-2 r-next n2/slow held; report r-next present p-one:present; mirrors r-db members=r-db-2,r-db-3,r-next; node-state n3 down", "s-db", "at_risk/standby_down"},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			for c := range expectLastCommand(t, "pools n2"+pools+"pools n3"+pools+test.script, "").Conditions() {
				if c.Resource.ID == test.share {
					got = append(got, fmt.Sprint(c.Health, "/", c.Reason))
				}
			}
			if strings.Join(got, " ") != test.want {
				t.Errorf("got %v, want %s", got, test.want)
			}
		})
	}
}

func TestEventsSayWhatStaysInFailedPool(t *testing.T) {
	const poolsLost, ejected = "pools n1 slow:100GiB;", "mirrors r-db members=r-db-3;"
	for name, test := range map[string]struct{ script, want string }{
		"a node is down":        {"node-state n1 down; failover s-x:r-x-2:forced", "are kept there"},
		"a standby takes over":  {poolsLost + "failover s-x:r-x-2:forced", "lost if that is replaced"},
		"an old mirror does":    {ejected + poolsLost + "failover s-db:r-db-2:forced", "lost if that is replaced"},
		"a deletion has failed": {"remove-replica r-x-2; report r-x-2 present fault=unknown/m; remove-replica r-x-2 force", "its data could not be deleted"},
	} {
		t.Run(name, func(t *testing.T) {
			var last string
			for e := range expectLastCommand(t, test.script, "").Events(0) {
				last = e.Message()
			}
			if !strings.Contains(last, test.want) {
				t.Errorf("the last event is %q, want %q", last, test.want)
			}
		})
	}
}
