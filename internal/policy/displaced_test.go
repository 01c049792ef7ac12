package policy

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// returnCluster also measures how long the pools have been steady, as the leader does.
type returnCluster struct {
	*rolesCluster
	steadySince map[cairn.PoolID]time.Time
}

// playAndList applies the events, and returns the nodes to which the role may then go.
func (c *returnCluster) playAndList(events string) string {
	c.Helper()
	for event := range strings.SplitSeq(events, ", ") {
		words := strings.Fields(event)
		c.playEvent(words[0], words[min(1, len(words)-1)], words[len(words)-1])
		before := c.steadySince
		c.steadySince = make(map[cairn.PoolID]time.Time)
		for _, pool := range SteadyPools(c.View()) {
			if c.steadySince[pool.ID] = before[pool.ID]; before[pool.ID].IsZero() {
				c.steadySince[pool.ID] = c.now
			}
		}
	}
	var nodes []string
	for _, r := range c.roles().ReturnTargets(c.share(), c.steadySince) {
		nodes = append(nodes, string(r.Node))
	}
	return strings.Join(nodes, " ")
}

func (c *returnCluster) playEvent(verb, subject, last string) {
	c.Helper()
	node, replica, id := cairn.NodeID(subject), cairn.ReplicaID(subject), fmt.Sprint("id-", c.View().Index())
	active := c.View().Replica(c.share().Active)
	switch verb {
	case "fail-over", "force":
		f := fsm.Failover{Share: "s", Replica: replica, Epoch: active.Epoch, Keep: cairn.SnapshotID(id), Forced: verb == "force"}
		if c.View().MirrorSet("s") == nil {
			f.Snapshot = "sync-point"
		}
		c.apply(&fsm.SetNodeState{Node: active.Node, State: cairn.NodeDown}, &fsm.FailoverShares{Failovers: []fsm.Failover{f}})
	case "up":
		c.apply(&fsm.SetNodeState{Node: node, State: cairn.NodeUp})
		c.settle()
	case "follow-drain":
		c.apply(c.plan().Promotion(cairn.TaskID(id)))
		c.settle()
	case "undrain":
		c.apply(&fsm.DrainNode{Node: node})
	case "follow-stop":
		c.apply(&fsm.HandOverShare{Node: active.Node, Promotion: fsm.PromoteShare{Share: "s", Replica: replica, Task: cairn.TaskID(id)}})
		c.settle()
	case "register":
		row := *c.View().Node(node)
		c.apply(&fsm.RegisterNode{Node: cairn.Node{ID: node, Name: row.Name, Address: row.Address, CommandVersion: row.CommandVersion}})
	case "maintain":
		c.apply(&fsm.SetMaintenance{Node: node, Duration: int64(time.Hour)})
	case "attach", "attach-relay":
		c.apply(&fsm.AllowAccess{Rule: cairn.AccessRule{
			ID: cairn.RuleID(id), Share: "s", Kind: cairn.AccessHost, Who: subject, Level: cairn.AccessRW, Secret: cairn.HashSecret([]byte{1}, "secret"),
			ReplaysWrites: verb == "attach-relay", Initiator: "iqn.2026-01.test:" + subject,
		}})
		c.settle()
	case "group":
		c.apply(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: []cairn.ShareID{"s"}})
	case "scrub":
		c.apply(&fsm.StartScrub{Share: "s", Task: cairn.TaskID(id)})
	default:
		c.rolesCluster.playEvent(verb, subject, last)
	}
}

const (
	// outage moves the role from n1 to n2, and brings n1 back.
	outage = "fail-over n2, up n1"
	// relapse returns the role to n1, which then fails again.
	relapse = ", wait 6h, promote n1, " + outage
)

func TestReturnTargets(t *testing.T) {
	for events, want := range map[string]string{
		"wait 1h": "",

		outage + ", wait 4m":                   "",
		outage + ", wait 5m":                   "n1 n3",
		"fail-over n2, wait 1h":                "",
		"fail-over n2, wait 1h, up n1":         "n3",
		"resign n2, wait 5m":                   "n1 n3",
		"hand-over n2, wait 5m":                "n1 n3",
		"drain n1, follow-drain, wait 5m":      "n3",
		"stop n1, follow-stop n2, wait 5m":     "n3",
		outage + ", eject-all-but n1, wait 5m": "",

		"drain n1, follow-drain, wait 1h, undrain n1, wait 4m": "n3",
		"drain n1, follow-drain, wait 1h, undrain n1, wait 5m": "n1 n3",
		"stop n1, follow-stop n2, register n1, wait 5m":        "n1 n3",

		// An operator's choice stays.
		"promote n2, wait 1h":                       "",
		"force n2, up n1, wait 1h":                  "",
		"drain n1, promote n2, undrain n1, wait 1h": "",
		outage + ", promote n3, wait 1h":            "",
		outage + ", force n3, up n2, wait 1h":       "",

		outage + ", wait 5m, slow n1":     "n3",
		outage + ", wait 5m, serve n1":    "n3",
		outage + ", wait 5m, maintain n1": "n3",
		outage + ", wait 5m, cut n3 n1":   "",
		outage + ", wait 5m, group":       "",
		outage + ", wait 5m, scrub":       "",

		outage + ", attach-relay web, wait 5m": "n1 n3",
		outage + ", attach-relay n2, wait 5m":  "",
		outage + ", attach web, wait 5m":       "",

		// A node that keeps failing waits longer each time, until its failures are a day old.
		outage + relapse + ", wait 19m":                  "n3",
		outage + relapse + ", wait 20m":                  "n1 n3",
		outage + relapse + relapse + ", wait 79m":        "n3",
		outage + relapse + relapse + ", wait 80m":        "n1 n3",
		outage + ", wait 18h" + relapse + ", wait 5m":    "n1 n3",
		outage + ", wait 17h30m" + relapse + ", wait 5m": "n3",
	} {
		t.Run(events, func(t *testing.T) {
			kind := syncType(cairn.FailoverAuto)
			kind.Snapshots = true
			c := &returnCluster{rolesCluster: newRolesCluster(t, kind)}
			if got := c.playAndList(events); got != want {
				t.Errorf("the role may go to %q, want %q", got, want)
			}
		})
	}
}

func TestReturnDependsOnVolume(t *testing.T) {
	withSpec := func(key, value string) cairn.ShareType {
		kind := syncType(cairn.FailoverAuto)
		kind.Specs = map[string]string{key: value}
		return kind
	}
	iscsi := func(address string) func(*fsm.CreateFencedShare) {
		return func(c *fsm.CreateFencedShare) { c.Create.Share.Protocol, c.Address = cairn.ProtocolISCSI, address }
	}
	shared := withSpec("multiattach", "true")
	for name, test := range map[string]struct {
		kind    cairn.ShareType
		edit    func(*fsm.CreateFencedShare)
		version uint32
		events  string
		want    string
	}{
		"an asynchronous share":   {kind: asyncType(cairn.FailoverAuto), events: "hand-over n2"},
		"manual failover":         {kind: syncType(cairn.FailoverManual), events: "resign n2"},
		"turned off":              {kind: withSpec(cairn.SpecRebalance, cairn.RebalanceManual), events: outage},
		"any NBD client":          {kind: withSpec(cairn.SpecRebalance, cairn.RebalanceAttached), events: outage + ", attach web", want: "n1 n3"},
		"a relay beside a client": {kind: shared, events: outage + ", attach-relay web, attach db"},
		"an older node":           {kind: shared, version: fsm.DisplacementVersion - 1, events: outage},
		"a named pool":            {kind: shared, edit: func(c *fsm.CreateFencedShare) { c.Create.Share.Pinned = true }, events: outage},
		"another zone":            {kind: shared, edit: func(c *fsm.CreateFencedShare) { c.Create.Share.Zones = []string{"a"} }, events: outage},

		"iSCSI, detached":           {kind: shared, edit: iscsi(""), events: outage, want: "n1 n3"},
		"iSCSI at a node's address": {kind: shared, edit: iscsi(""), events: outage + ", attach web"},
		"iSCSI with one host":       {kind: shared, edit: iscsi("10.0.0.9/24"), events: outage + ", attach web", want: "n1 n3"},
		"iSCSI with two hosts":      {kind: shared, edit: iscsi("10.0.0.9/24"), events: outage + ", attach web, attach db"},
	} {
		t.Run(name, func(t *testing.T) {
			c := &returnCluster{rolesCluster: newRolesClusterWith(t, test.kind, cmp.Or(test.version, fsm.CurrentVersion), test.edit)}
			if got := c.playAndList(test.events + ", wait 1h"); got != test.want {
				t.Errorf("the role may go to %q, want %q", got, test.want)
			}
		})
	}
}

func TestAbandonedPrimary(t *testing.T) {
	iscsi := func(c *fsm.CreateFencedShare) { c.Create.Share.Protocol = cairn.ProtocolISCSI }
	for name, test := range map[string]struct {
		edit   func(*fsm.CreateFencedShare)
		events string
		want   cairn.ReplicaID
	}{
		"a host waits":          {iscsi, "attach web, resign n2", "n1"},
		"a host came later":     {iscsi, "resign n2, wait 1s, attach web", ""},
		"the host follows":      {nil, "attach web, resign n2", ""},
		"it is not in sync":     {iscsi, "attach web, resign n2, eject-all-but n3", ""},
		"its node is draining":  {iscsi, "attach web, resign n2, drain n1", ""},
		"an operator has acted": {iscsi, "resign n2, promote n3", ""},
		"it has returned":       {iscsi, "attach web, resign n2, promote n1", ""},
		"an hour has passed":    {iscsi, "attach web, resign n2, wait 1h", ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := &returnCluster{rolesCluster: newRolesClusterWith(t, syncType(cairn.FailoverManual), fsm.CurrentVersion, test.edit)}
			c.playAndList(test.events)
			var got cairn.ReplicaID
			if r := c.roles().AbandonedPrimary(c.share()); r != nil {
				got = r.ID
			}
			if got != test.want {
				t.Errorf("the role returns to %q, want %q", got, test.want)
			}
		})
	}
}
