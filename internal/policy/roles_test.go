package policy

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func asyncType(failover cairn.FailoverPolicy) cairn.ShareType {
	return cairn.ShareType{Replication: cairn.ReplicationDR, Failover: failover}
}

func syncType(failover cairn.FailoverPolicy) cairn.ShareType {
	return cairn.ShareType{Replication: cairn.ReplicationSync, Failover: failover}
}

// threeHandovers uses up the budget, and ends on n1. n3 has not failed.
const threeHandovers = "hand-over n2, hand-over n1, hand-over n2, promote n1"

func TestPlannedPromotion(t *testing.T) {
	// The result is the next active node, the reason to wait, or "" if nothing is to be done.
	for events, want := range map[string]string{
		"slow n2": "",

		"slow n1":                   "n2",
		"slow n1, slow n2":          "n3",
		"slow n1, slow n2, slow n3": "",
		"slow n1, drain n2":         "n3",
		"slow n1, cut n2 n3":        "",
		"slow n1, port n2, stop n3": "",

		"slow n1, unmeasured n2, unmeasured n3": "node n3 is not known to do better",

		"cut n1 n2":            "n3",
		"cut n1 n2, slow n3":   "n3",
		"cut n1 n2, drain n3":  "",
		"cut n1 n2, cut n2 n3": "",

		"serve n1":                       "n2",
		"serve n1, slow n2":              "n3",
		"serve n1, drain n2, slow n3":    "n3",
		"serve n1, drain n2, link n3":    "n2",
		"serve n1, port n2, link n3":     "n2",
		"serve n1, cut n1 n2":            "n3",
		"serve n1, stop n2, serve n3":    "on node n3 cannot be served: serve fails",
		"port n1, port n2, port n3":      "on node n3 cannot be served: port fails",
		"link n1, link n2, link n3":      "node n3 is not known to do better",
		"link n1, no-protocol n2":        "n3",
		"serve n1, blame n2 n3, down n3": "node n3 is down",

		"drain n1":                            "n2",
		"drain n1, slow n2":                   "n3",
		"drain n1, slow n2, drain n3":         "n2",
		"drain n1, port n2, drain n3":         "node n3 is also draining",
		"drain n1, link n1, link n2, link n3": "n2",

		// A failed promotion delays only changes that clients do not need.
		"fail-promotion n2, drain n1":          "the next attempt is in 5m0s",
		"fail-promotion n2, slow n1, wait 1m":  "the next attempt is in 4m0s",
		"fail-promotion n2, drain n1, wait 5m": "n3",
		"fail-promotion n2, serve n1":          "n3",
		"fail-promotion n2, serve n1, down n3": "n2",

		// A drain gives the nodes time to find their faults after the role has come back.
		"drain n1, promote n2, hand-over n1":           "the next attempt is in 30s",
		"drain n1, promote n2, hand-over n1, wait 30s": "n3",
		"promote n2, wait 1m, hand-over n1, drain n1":  "n3",

		// Failures that faults of their targets explain delay nothing.
		"fail-promotion n2, fail-promotion n2, down n2, drain n1": "n3",
		"fail-promotion n2, down n2, drain n1":                    "n3",
		"fail-promotion n2, no-protocol n2, slow n1":              "n3",
		"fail-promotion n3, fail-promotion n2, down n2, drain n1": "the next attempt is in 5m0s",

		// A promotion ends when its target's pool fails.
		"serve n1, start-promotion n2, fail-pool n2": "n3",
		"serve n1, start-promotion n2, fail-pool n3": "",

		// An operator's promotions are free.
		"promote n2, promote n3, promote n2, promote n1, slow n1": "n2",

		"hand-over n2, hand-over n1, serve n1, down n3":                   "n2",
		threeHandovers + ", slow n1":                                      "the next attempt is in 5m0s",
		threeHandovers + ", slow n1, wait 5m":                             "n3",
		threeHandovers + ", slow n1, wait -1h":                            "n2",
		threeHandovers + ", drain n1":                                     "n3",
		threeHandovers + ", serve n1":                                     "n3",
		threeHandovers + ", serve n1, serve n3":                           "the next attempt is in 30s",
		threeHandovers + ", serve n1, serve n3, wait 30s":                 "n2",
		threeHandovers + ", hand-over n2, promote n1, serve n1, serve n3": "the next attempt is in 1m0s",
	} {
		t.Run(events, func(t *testing.T) {
			c := newRolesCluster(t, asyncType(cairn.FailoverAuto))
			c.play(events)
			wantChoice(t, c.plan(), want)
		})
	}
}

func TestBudgetDuringUpgrade(t *testing.T) {
	for events, want := range map[string]string{
		"promote n2, serve n2, serve n3":                      "n1",
		"promote n2, promote n1, serve n1":                    "n3",
		"promote n2, promote n1, serve n1, serve n3":          "the next attempt is in 30s",
		"promote n2, promote n1, serve n1, serve n3, wait 1m": "n2",
		"fail-promotion n2, drain n1":                         "the next attempt is in 5m0s",
	} {
		t.Run(events, func(t *testing.T) {
			c := newRolesClusterAt(t, asyncType(cairn.FailoverAuto), fsm.RoleFailuresVersion-1)
			c.play(events)
			wantChoice(t, c.plan(), want)
		})
	}
}

func TestManualShareMovesOnlyInDrain(t *testing.T) {
	for events, want := range map[string]string{"serve n1": "", "slow n1": "", "cut n1 n2": "", "drain n1, slow n2": "n3"} {
		t.Run(events, func(t *testing.T) {
			c := newRolesCluster(t, asyncType(cairn.FailoverManual))
			c.play(events)
			wantChoice(t, c.plan(), want)
		})
	}
}

// The chooser must find the final node at once: with any three defects, no rule undoes another's choice.
func TestRoleMovesOnceAndThenStays(t *testing.T) {
	all := []string{"cut n1 n2", "cut n2 n3", "cut n3 n1"}
	for _, defect := range []string{"slow", "drain", "port", "link", "serve"} {
		all = append(all, defect+" n1", defect+" n2", defect+" n3")
	}
	for i := range all {
		for j := range i {
			for k := range j {
				events, c := strings.Join([]string{all[i], all[j], all[k]}, ", "), newRolesCluster(t, asyncType(cairn.FailoverAuto))
				c.play(events)
				first := c.plan()
				if first.To == nil {
					continue
				}
				c.apply(first.Promotion("task"))
				c.settle()
				// A standby that only the new active replica reaches is the exception.
				if next := c.plan(); next.To != nil && !c.View().IsLinkBroken("n1", next.To.Node.ID) {
					t.Errorf("%s: the role goes to %s, and then to %s", events, first.To.Node.Name, next.To.Node.Name)
				}
			}
		}
	}
}

func TestFailOverToSyncPoint(t *testing.T) {
	const current, older = time.Second, 20 * time.Second
	for name, test := range map[string]struct {
		events string
		n2, n3 time.Duration // the lags
		maxRPO time.Duration
		want   string
	}{
		"the freshest wins":             {n2: older, n3: current, want: "n3"},
		"equal data avoids a slow disk": {events: "slow n2", n2: current, n3: current, want: "n3"},
		"equal data avoids a drain":     {events: "drain n2, slow n3", n2: current, n3: current, want: "n3"},
		"data comes before a drain":     {events: "drain n2", n2: current, n3: older, want: "n2"},
		"service comes before data":     {events: "port n2", n2: current, n3: older, want: "n3"},
		"but not before max_rpo":        {events: "port n2", n2: current, n3: older, maxRPO: 10 * time.Second, want: "n2"},
		"max_rpo":                       {n2: older, n3: older, maxRPO: 10 * time.Second, want: "the last 20s of writes, but type t allows 10s"},
		"a last resort":                 {events: "serve n2, port n3", n2: current, n3: current, want: "n3"},
		"none can serve":                {events: "serve n2, link n3", n2: current, n3: current, want: "cannot be served: link fails"},
		"beyond the budget":             {events: threeHandovers + ", down n3", n2: current, n3: current, want: "n2"},
	} {
		t.Run(name, func(t *testing.T) {
			kind := asyncType(cairn.FailoverAuto)
			kind.MaxRPO = int64(test.maxRPO)
			c := newRolesCluster(t, kind)
			c.play(test.events + ", down n1")
			standbys := c.candidates()
			for i, lag := range []time.Duration{test.n2, test.n3} {
				standbys[i].AsOf = c.now.Add(-lag)
				standbys[i].SyncPoint = cairn.SnapshotID(standbys[i].AsOf.UTC().Format(time.RFC3339))
			}
			wantChoice(t, c.roles().FailOver([]Outage{{Share: c.share(), Standbys: standbys, LastWrite: c.now}})[0], test.want)
		})
	}
}

func TestFailOverToMirror(t *testing.T) {
	for events, want := range map[string]string{
		"":                           "n2",
		"slow n2":                    "n3",
		"drain n2":                   "n3",
		"serve n2, port n3":          "n3",
		"eject-all-but n3, drain n3": "n3",
		"eject-all-but n3, serve n3": "on node n3 cannot be served: serve fails",
	} {
		t.Run(events, func(t *testing.T) {
			c := newRolesCluster(t, syncType(cairn.FailoverAuto))
			c.play(events + ", down n1")
			wantChoice(t, c.roles().FailOver([]Outage{{Share: c.share(), Standbys: c.candidates()}})[0], want)
		})
	}
}

func TestSuccessor(t *testing.T) {
	const circle = "resign n2, resign n3, resign n1"
	for name, test := range map[string]struct {
		events   string
		isManual bool
		want     [3]cairn.ReplicaID // for WorseData, CannotExport and CutOff
	}{
		"all are fit":                 {want: [3]cairn.ReplicaID{"n2", "n2", "n2"}},
		"one is slow":                 {events: "slow n2", want: [3]cairn.ReplicaID{"n3", "n3", "n3"}},
		"one is draining":             {events: "drain n2", want: [3]cairn.ReplicaID{"n3", "n3", "n3"}},
		"one cannot serve":            {events: "serve n2, drain n3", want: [3]cairn.ReplicaID{"n3", "n3", "n3"}},
		"none can serve":              {events: "serve n2, serve n3", want: [3]cairn.ReplicaID{"n2", "", ""}},
		"the mirrors are apart":       {events: "cut n2 n3", want: [3]cairn.ReplicaID{"n2", "n2", ""}},
		"failover is manual":          {isManual: true, want: [3]cairn.ReplicaID{"n2", "", ""}},
		"one has just failed":         {events: "resign n2, resign n1", want: [3]cairn.ReplicaID{"n3", "n3", "n3"}},
		"the fault follows the share": {events: circle, want: [3]cairn.ReplicaID{"n2", "", ""}},
		"and the delay has passed":    {events: circle + ", wait 30s", want: [3]cairn.ReplicaID{"n2", "n2", "n2"}},
	} {
		t.Run(name, func(t *testing.T) {
			kind := syncType(cairn.FailoverAuto)
			if test.isManual {
				kind.Failover = cairn.FailoverManual
			}
			c := newRolesCluster(t, kind)
			c.play(test.events)
			for why, want := range test.want {
				if got := c.roles().Successor(c.share(), Resignation(why), []cairn.ReplicaID{"n2", "n3"}); got != want {
					t.Errorf("resignation %d: the successor is %q, want %q", why, got, want)
				}
			}
		})
	}
}

func TestSuccessorHasSafeData(t *testing.T) {
	c := newRolesCluster(t, syncType(cairn.FailoverAuto))
	c.play("serve n3, drain n3")
	if got := c.roles().Successor(c.share(), WorseData, []cairn.ReplicaID{"n3"}); got != "n3" {
		t.Errorf("the successor is %q, although only n3 has safe data", got)
	}
}

func TestOptionalPromotion(t *testing.T) {
	for events, want := range map[string]string{
		"slow n3":      "n2",
		"slow n2":      "is avoided: its disk is slow",
		"drain n2":     "is avoided: the node is draining",
		threeHandovers: "the next attempt is in 5m0s",
	} {
		t.Run(events, func(t *testing.T) {
			c := newRolesCluster(t, syncType(cairn.FailoverAuto))
			c.play(events)
			wantChoice(t, c.roles().Improve(c.share(), c.candidates()[:1]), want)
		})
	}
}

func TestHealthReportsStandbysThatCannotServe(t *testing.T) {
	for events, want := range map[string]int{"slow n2, drain n3": 0, "serve n2": 1, "no-protocol n2, no-protocol n3": 2} {
		t.Run(events, func(t *testing.T) {
			c := newRolesCluster(t, asyncType(cairn.FailoverAuto))
			c.play(events)
			got := slices.DeleteFunc(slices.Collect(c.View().Conditions()), func(c cairn.Condition) bool { return c.Reason != cairn.ReasonStandbyFault })
			if len(got) != want {
				t.Errorf("the conditions are %v, want %d", got, want)
			}
		})
	}
}
