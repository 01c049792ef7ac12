package policy

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// repairCluster is a state machine with the nodes n1 to n6, each with the pool p. The replica of volume
// x on node n2 has the ID x-n2, and n1 has the primaries.
type repairCluster struct {
	*testing.T
	*fsm.Machine
	now     time.Time
	outages Outages
}

func newRepairCluster(t *testing.T) *repairCluster {
	c := &repairCluster{T: t, Machine: fsm.New(), now: time.Unix(1e9, 0)}
	c.outages = Outages{Nodes: 6, DownFor: map[cairn.NodeID]time.Duration{}, FailingFor: map[cairn.PoolID]time.Duration{}}
	c.run(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "c", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i := range c.outages.Nodes {
		id, hash := cairn.NodeID(fmt.Sprint("n", i+1)), make([]byte, 32)
		if i > 0 {
			c.run(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}},
				&fsm.ConsumeJoinToken{ID: cairn.TokenID(id), SecretHash: hash, KeyHash: hash})
		}
		c.run(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: fsm.CurrentVersion}},
			&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
				ID: cairn.MakePoolID(id, "p"), Node: id, Name: "p", Driver: "dir", Total: 1 << 50, OverSubscriptionPercent: 100,
				Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolNBD},
			}}})
	}
	off := cairn.NewMirroredType()
	off.Name, off.RebuildAfter = "off", -1
	zero := cairn.NewMirroredType()
	zero.Name, zero.Specs[cairn.SpecClear] = "zero", cairn.ClearZero
	c.run(&fsm.CreateType{Type: off}, &fsm.CreateType{Type: zero})
	return c
}

func (c *repairCluster) run(commands ...fsm.Command) {
	c.Helper()
	for _, command := range commands {
		c.now = c.now.Add(time.Millisecond)
		result := c.Apply(c.View().Index()+1, fsm.Encode(fsm.Meta{At: c.now.UnixNano(), Actor: "user/admin"}, command))
		if err := errors.Join(append(result.Each, result.Err)...); err != nil {
			c.Fatalf("%T: %v", command, err)
		}
	}
}

func (c *repairCluster) addVolume(name, kind string, size int64, nodes ...cairn.NodeID) {
	c.Helper()
	create := &fsm.CreateShare{Share: cairn.Share{
		ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: kind, Size: size,
	}}
	for _, node := range nodes {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(name + "-" + string(node)), Pool: cairn.MakePoolID(node, "p")})
	}
	c.run(create)
	c.bringInSync(create.Share.ID, nodes[1:]...)
}

// bringInSync admits the volume's mirrors on the nodes, beside those that it has.
func (c *repairCluster) bringInSync(id cairn.ShareID, nodes ...cairn.NodeID) {
	c.Helper()
	report := func(r *cairn.Replica) {
		c.run(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: r.Want.Size}})
	}
	change := &fsm.ChangeMirrors{Node: "n1", Replica: c.View().Share(id).Active}
	for _, r := range slices.Collect(c.View().ReplicasOf(id)) {
		if slices.Contains(nodes, r.Node) || r.State == cairn.ReplicaInSync {
			report(r)
			change.Mirrors = append(change.Mirrors, r.ID)
		}
	}
	change.Version = c.View().MirrorSet(id).Version
	c.run(change)
	report(c.View().Replica(change.Replica))
}

// A repairEvent is something that has happened to the cluster of the volume v.
type repairEvent func(*repairCluster)

func nodesDown(d time.Duration, nodes ...cairn.NodeID) repairEvent {
	return func(c *repairCluster) {
		for _, node := range nodes {
			c.run(&fsm.SetNodeState{Node: node, State: cairn.NodeDown})
			c.outages.DownFor[node] = d
		}
		c.now = c.now.Add(d)
	}
}

func nodeUp(node cairn.NodeID) repairEvent {
	return func(c *repairCluster) {
		c.run(&fsm.SetNodeState{Node: node, State: cairn.NodeUp})
		delete(c.outages.DownFor, node)
	}
}

func mirrorBack(node cairn.NodeID) repairEvent {
	return func(c *repairCluster) {
		nodeUp(node)(c)
		c.bringInSync("v", node)
	}
}

func failingFor(d time.Duration, pool cairn.PoolID) repairEvent {
	return func(c *repairCluster) { c.outages.FailingFor[pool] = d }
}

func cannotServe(d time.Duration, node cairn.NodeID, loop cairn.Loop) repairEvent {
	return func(c *repairCluster) {
		failure := cairn.LoopFailure{Node: node, ID: cairn.LoopID{Loop: loop, Instance: string(cairn.ProtocolNBD)}, Owner: string(node), Message: "fails", Since: c.now.UnixNano()}
		c.run(&fsm.ReportLoops{Node: node, Failing: []cairn.LoopFailure{failure}})
		c.now = c.now.Add(d)
	}
}

func (c *repairCluster) failPool(node cairn.NodeID) {
	pool := *c.View().Pool(cairn.MakePoolID(node, "p"))
	pool.Fault = cairn.Fault{Code: cairn.FaultDisk, Message: "I/O error"}
	c.run(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{pool}})
}

// failsToDelete removes the mirror on n2, whose pool fails.
func failsToDelete(c *repairCluster) {
	c.run(&fsm.RemoveReplica{Replica: "v-n2"})
	c.failPool("n2")
	r := c.View().Replica("v-n2")
	c.run(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
		Presence: cairn.Present, Fault: cairn.Fault{Code: cairn.FaultPool, Message: "I/O error"},
	}})
}

func applied(command fsm.Command) repairEvent { return func(c *repairCluster) { c.run(command) } }

func inMaintenance(node cairn.NodeID) repairEvent {
	return applied(&fsm.SetMaintenance{Node: node, Duration: int64(4 * time.Hour)})
}

func primaryRestarts(c *repairCluster) { c.run(&fsm.RegisterNode{Node: *c.View().Node("n1")}) }

// decision is "" unless SharesToRepair lists the volume, because the leader would not plan it.
func (c *repairCluster) decision(id cairn.ShareID) string {
	view := c.View()
	if !slices.ContainsFunc(SharesToRepair(view, c.outages), func(s *cairn.Share) bool { return s.ID == id }) {
		return ""
	}
	plan := PlanRepair(view, view.Share(id), c.outages, c.now)
	if len(plan.Repairs) == 0 {
		return plan.Delay.Text
	}
	r := plan.Repairs[0]
	if r.Replica == nil {
		return string(r.Kind)
	}
	return fmt.Sprint(r.Kind, " ", r.Replica.Node)
}

// TestPlanRepair starts from a volume of 1 GiB on n1, n2 and n3, with min_copies=2 and
// rebuild_after=10m. Each case wants a repair, the start of a reason to wait, or nothing.
func TestPlanRepair(t *testing.T) {
	const s, m = time.Second, time.Minute
	type events = []repairEvent
	rebuilding := applied(&fsm.MoveShare{Share: "v", Task: "t", From: "v-n2", To: fsm.Placement{ID: "v-n4", Pool: "n4/p"}, Lost: true})
	retiring := applied(&fsm.Retire{Node: "n2"})
	moving := applied(&fsm.MoveShare{Share: "v", Task: "t", From: "v-n2", To: fsm.Placement{ID: "v-n4", Pool: "n4/p"}})
	for name, tc := range map[string]struct {
		kind   string
		size   int64
		events events
		want   string
	}{
		"healthy":                   {},
		"a mirror reboots":          {events: events{nodesDown(9*m, "n2")}},
		"a mirror stays away":       {events: events{nodesDown(10*m, "n2")}, want: "rebuild n2"},
		"a replica is missing":      {events: events{applied(&fsm.RemoveNode{Node: "n2", Force: true})}, want: "add"},
		"the primary is lost too":   {events: events{nodesDown(10*m, "n1", "n2")}},
		"half of the nodes are out": {events: events{nodesDown(10*m, "n2", "n5", "n6")}, want: "3 of 6 nodes are down"},

		"hosts wait briefly":                {events: events{nodesDown(30*s, "n2", "n3")}, want: "a new mirror is built unless that one returns within 10s"},
		"hosts wait as long as a copy":      {events: events{nodesDown(40*s, "n2", "n3")}, want: "rebuild n2"},
		"hosts wait during a large outage":  {events: events{nodesDown(40*s, "n2", "n3", "n6")}, want: "rebuild n2"},
		"hosts of 4 TiB wait for a reboot":  {size: 4 << 40, events: events{nodesDown(4*m, "n2", "n3")}, want: "a new mirror is built unless that one returns within 1m0s"},
		"hosts of 4 TiB wait for longer":    {size: 4 << 40, events: events{nodesDown(5*m, "n2", "n3")}, want: "rebuild n2"},
		"hosts wait while one catches up":   {events: events{nodesDown(9*m, "n2", "n3"), nodeUp("n3")}},
		"hosts wait, and rebuilds are off":  {kind: "off", events: events{nodesDown(60*m, "n2", "n3")}, want: "its type has rebuild_after=off"},
		"hosts wait for one in maintenance": {events: events{inMaintenance("n2"), nodesDown(40*s, "n2", "n3")}, want: "rebuild n3"},
		"hosts wait for two in maintenance": {events: events{inMaintenance("n2"), inMaintenance("n3"), nodesDown(60*m, "n2", "n3")}, want: "the node is in maintenance"},
		"hosts wait for a restarted primary": {
			events: events{nodesDown(60*m, "n2", "n3"), primaryRestarts}, want: "the primary has restarted since",
		},

		"an early rebuild copies":    {events: events{nodesDown(m, "n2", "n3"), rebuilding}, want: "it is moving to pool n4/p"},
		"its mirror is back":         {events: events{nodesDown(m, "n2", "n3"), rebuilding, mirrorBack("n2")}},
		"both mirrors are back":      {events: events{nodesDown(m, "n2", "n3"), rebuilding, mirrorBack("n2"), mirrorBack("n3")}, want: "cancel n4"},
		"an overdue mirror is back":  {events: events{nodesDown(10*m, "n2"), rebuilding, mirrorBack("n2")}},
		"the new mirror is lost too": {events: events{nodesDown(m, "n2", "n3"), rebuilding, nodesDown(40*s, "n4")}, want: "cancel n4"},

		"a mirror has crashed a few times": {events: events{failingFor(9*m, "n2/p")}},
		"a mirror keeps crashing":          {events: events{failingFor(10*m, "n2/p")}, want: "move n2"},
		"it is back during its rebuild": {
			events: events{failingFor(10*m, "n2/p"), nodesDown(s, "n2"), rebuilding, mirrorBack("n2")}, want: "it is moving to pool n4/p",
		},
		"it crashes in maintenance":        {events: events{failingFor(10*m, "n2/p"), inMaintenance("n2")}, want: "the node is in maintenance"},
		"it crashes, and rebuilds are off": {kind: "off", events: events{failingFor(60*m, "n2/p")}},

		"a mirror briefly cannot serve":    {events: events{cannotServe(9*m, "n2", cairn.LoopServe)}},
		"a mirror cannot serve":            {events: events{cannotServe(10*m, "n2", cairn.LoopServe)}, want: "move n2"},
		"only its port is blocked":         {events: events{cannotServe(10*m, "n2", cairn.LoopPort)}},
		"it cannot serve in maintenance":   {events: events{inMaintenance("n2"), cannotServe(10*m, "n2", cairn.LoopServe)}, want: "the node is in maintenance"},
		"it cannot serve without rebuilds": {kind: "off", events: events{cannotServe(60*m, "n2", cairn.LoopServe)}},

		"a mirror's node drains":          {events: events{applied(&fsm.DrainNode{Node: "n2", Draining: true})}},
		"a mirror's node retires":         {kind: "off", events: events{applied(&fsm.Retire{Node: "n2"})}, want: "move n2"},
		"it is down and in maintenance":   {events: events{applied(&fsm.Retire{Node: "n2"}), inMaintenance("n2"), nodesDown(s, "n2")}, want: "rebuild n2"},
		"the primary's node drains first": {events: events{applied(&fsm.Retire{Node: "n1"})}},
		"the primary's pool retires":      {events: events{applied(&fsm.Retire{Pool: "n1/p"})}, want: "move n1"},
		"its target reboots":              {kind: "off", events: events{retiring, moving, nodesDown(30*s, "n4")}, want: "it is moving to pool n4/p"},
		"its target stays away":           {kind: "off", events: events{retiring, moving, nodesDown(40*s, "n4")}, want: "cancel n4"},
		"an operator's target does":       {kind: "off", events: events{moving, nodesDown(60*m, "n4")}},
		"a failed pool cannot delete":     {events: events{failsToDelete}},
		"and it is being retired":         {events: events{failsToDelete, retiring}, want: "forget n2"},
		"but it must be overwritten":      {kind: "zero", events: events{failsToDelete, retiring}},
		"a rebuild precedes retirement":   {events: events{applied(&fsm.Retire{Node: "n2"}), nodesDown(10*m, "n3")}, want: "rebuild n3"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newRepairCluster(t)
			c.addVolume("v", cmp.Or(tc.kind, cairn.MirroredType), cmp.Or(tc.size, 1<<30), "n1", "n2", "n3")
			for _, event := range tc.events {
				event(c)
			}
			if got := c.decision("v"); !strings.HasPrefix(got, tc.want) || tc.want == "" && got != "" {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func TestMargin(t *testing.T) {
	type events = []repairEvent
	remove := applied(&fsm.RemoveReplica{Replica: "v-n3"})
	for name, tc := range map[string]struct {
		events       events
		want         Margin
		hasLostSpare bool
	}{
		"healthy":             {nil, Margin{Now: 1, Expected: 1, Desired: 1, Copies: 3}, false},
		"a mirror is down":    {events{nodesDown(0, "n2")}, Margin{Now: 0, Expected: 0, Desired: 1, Copies: 2}, false},
		"both are down":       {events{nodesDown(0, "n2", "n3")}, Margin{Now: -1, Expected: -1, Desired: 1, Copies: 1}, false},
		"one is catching up":  {events{nodesDown(0, "n2", "n3"), nodeUp("n2")}, Margin{Now: -1, Expected: 0, Desired: 1, Copies: 1}, false},
		"a mirror is removed": {events{remove}, Margin{Copies: 2}, true},
		"a user accepts that": {events{remove, applied(&fsm.UpdateShare{ID: "v", DesiredReplicas: new(int64(2))})}, Margin{Copies: 2}, false},
		"an asynchronous standby is no spare": {
			events{applied(&fsm.AddReplica{Share: "v", Replica: fsm.Placement{ID: "v-n4", Pool: "n4/p"}, IsAsync: true}), remove}, Margin{Copies: 2}, true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newRepairCluster(t)
			c.addVolume("v", cairn.MirroredType, 1<<30, "n1", "n2", "n3")
			for _, event := range tc.events {
				event(c)
			}
			view := c.View()
			if got, hasLost := MarginOf(view, view.Share("v")), HasLostItsSpare(view, view.Share("v")); got != tc.want || hasLost != tc.hasLostSpare {
				t.Errorf("margin %+v, has lost its spare: %t; want %+v, %t", got, hasLost, tc.want, tc.hasLostSpare)
			}
		})
	}
}

func TestSharesAreRepairedByMargin(t *testing.T) {
	c := newRepairCluster(t)
	c.addVolume("a-retires", cairn.MirroredType, 1<<30, "n1", "n4", "n5")
	c.addVolume("b-has-no-spare", cairn.MirroredType, 1<<30, "n1", "n2", "n4")
	c.addVolume("c-waits", cairn.MirroredType, 1<<30, "n1", "n2")
	c.addVolume("d-healthy", cairn.MirroredType, 1<<30, "n1", "n3", "n4")
	c.run(&fsm.Retire{Node: "n5"})
	nodesDown(10*time.Minute, "n2")(c)
	var got []string
	for _, s := range SharesToRepair(c.View(), c.outages) {
		got = append(got, s.Name)
	}
	if want := []string{"c-waits", "b-has-no-spare", "a-retires"}; !slices.Equal(got, want) {
		t.Errorf("order %q, want %q", got, want)
	}
}
