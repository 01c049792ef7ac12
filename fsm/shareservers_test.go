package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// TestRandomCommandsKeepShareServerInvariants runs two tenants with equal addresses through random
// failures, promotions and moves. At the end, all moves must finish once the nodes are healthy.
func TestRandomCommandsKeepShareServerInvariants(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		m := newTenantMachine(t)
		for n := range rapid.IntRange(30, 90).Draw(t, "length") {
			before, c := m.View(), randomTenantCommand(t, m.View(), n)
			if c == nil {
				reportReplicas(t, m, 1)
			} else {
				tryApply(t, m, Meta{At: int64(n + 1)}, c)
				checkAddressesAreHandedOver(t, before, m.View(), c)
			}
			checkNetworkInvariants(t, m.View())
			checkReplicaInvariants(t, m.View())
			checkNoFinishedTaskIsRunning(t, m.View())
		}
		checkMachineInvariants(t, m)
		checkServersSettle(t, m)
	})
}

func TestNodeLimitsShareServersOfAllProjects(t *testing.T) {
	m := newTenantMachine(t)
	wide := cairn.Addressing{CIDR: "10.1.0.0/16", First: "10.1.0.1", Last: "10.1.9.1"}
	for _, project := range []string{"a", "b"} {
		network := cairn.ShareNetwork{ID: cairn.ShareNetworkID(project), Project: cairn.ProjectID(project), Details: cairn.Details{Name: "net"}}
		mustApply(t, m, &CreateShareNetwork{network, []NewSubnet{{Subnet: cairn.Subnet{ID: "u", IPv4: wide}}}})
		for i := range MaxServersPerNode / 2 {
			mustApply(t, m, &ManageShareServer{ID: cairn.ShareServerID(fmt.Sprint(project, i)), Network: network.ID, Node: "n1"})
		}
	}
	tryApply(t, m, Meta{At: 1}, &ManageShareServer{ID: "more", Network: "red", Node: "n1"})
	v := m.View()
	if v.ShareServer("more") != nil {
		t.Errorf("node n1 has more than %d servers", MaxServersPerNode)
	}
	if got := v.NodesWithServerFor(Fit{Network: v.ShareNetwork("red"), Type: v.Type("manual")}, 1); !slices.Equal(got, []cairn.NodeID{"n2", "n3"}) {
		t.Errorf("NodesWithServerFor() = %v, want n2 and n3", got)
	}
}

func TestChangesOfShareServersAreTasks(t *testing.T) {
	m := newTenantMachine(t)
	var id cairn.TaskID
	expect := func(c Command, want string) {
		t.Helper()
		id = cmp.Or(mustApply(t, m, c).Task, id)
		task := m.View().DescribeTask(m.View().TaskByID(id))
		if got := fmt.Sprintf("%s %s (%s)", task.Kind, task.State, task.WaitsFor); got != want {
			t.Fatalf("after %T: %s, want %s", c, got, want)
		}
	}
	expect(&ManageShareServer{ID: "a", Network: "red", Node: "n1"}, "configure-server running (node n1)")
	expect(newServerReport(m.View().ShareServer("a")), "configure-server succeeded ()")
	expect(&MoveShareServer{ID: "a", Move: "m1", Target: "n2", Held: true}, "move-server running (a request to cut over)")
	expect(&StopTask{Task: "m1"}, "move-server cancelled ()")
	expect(&MoveShareServer{ID: "a", Move: "m2", Target: "n2"}, "move-server running (node n1)")
	expect(&AdvanceShareServerMove{"n1", "a", "m2"}, "move-server running (node n1)")
	expect(&AdvanceShareServerMove{"n1", "a", "m2"}, "move-server succeeded ()")
	expect(&DeleteShareNetwork{"red"}, "delete-server running (node n1)")
	expect(newServerReport(m.View().ShareServer("a")), "delete-server running (node n2)")
	expect(newServerReport(m.View().ShareServer("a")), "delete-server succeeded ()")
}

func newTenantMachine(t rapid.TB) *Machine {
	m := newThreeNodeMachine(t)
	for node := range m.View().Nodes() {
		pools := []cairn.Pool{newPoolWithVolumes(node.ID, "fast"), newPoolWithVolumes(node.ID, "slow")}
		pools[0].Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolSMB, cairn.ProtocolWebDAV}
		pools[0].Capabilities = slices.Compact(slices.Sorted(slices.Values(append(pools[0].Capabilities, cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapNBDAddress))))
		mustApply(t, m, &RegisterPools{Node: node.ID, Pools: pools})
		mustApply(t, m, &DeclareServerSupport{node.ID, cairn.ShareServerSupport{
			Networks: []cairn.PhysicalNetwork{{Name: "lan", Kinds: []cairn.SegmentKind{cairn.SegmentVXLAN}}}, MaxShares: 3,
		}})
	}
	mustApply(t, m, &CreateType{cairn.ShareType{Name: "manual", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR}})
	mustApply(t, m, &CreateSegmentRange{cairn.SegmentRange{
		Name: "all", Physical: "lan", Kind: cairn.SegmentVXLAN, First: 1, Last: 9, IPv4: cairn.Addressing{CIDR: "10.0.0.0/24", First: "10.0.0.1", Last: "10.0.0.3"},
	}})
	for _, project := range []string{"red", "blue"} {
		network := cairn.ShareNetwork{ID: cairn.ShareNetworkID(project), Project: cairn.ProjectID(project), Details: cairn.Details{Name: "net"}}
		mustApply(t, m, &CreateShareNetwork{network, []NewSubnet{{Subnet: cairn.Subnet{ID: "u"}}}})
	}
	return m
}

// randomTenantCommand returns a command, or nil if the nodes should report their replicas.
func randomTenantCommand(t *rapid.T, v *View, n int) Command {
	id := fmt.Sprint("x", n)
	nodes := rapid.Permutation([]cairn.NodeID{"n1", "n2", "n3"}).Draw(t, "nodes")
	shares := slices.Concat(slices.Collect(v.SharesInNetwork("red")), slices.Collect(v.SharesInNetwork("blue")))
	servers := slices.Collect(v.ShareServers(""))
	choice := rapid.IntRange(0, 24).Draw(t, "command")
	if choice < 3 || len(shares) == 0 || len(servers) == 0 {
		c, project := newCreateShareCommand(id, 1<<30), rapid.SampledFrom([]string{"red", "red", "red", "blue"}).Draw(t, "project")
		c.Share.Project, c.Share.Network, c.Share.Protocol = cairn.ProjectID(project), cairn.ShareNetworkID(project), cairn.ProtocolSMB
		c.Share.Type, c.Replicas = rapid.SampledFrom([]string{"twin", "manual"}).Draw(t, "type"), nil
		for _, node := range nodes[:rapid.IntRange(1, 3).Draw(t, "replicas")] {
			c.Replicas = append(c.Replicas, Placement{cairn.ReplicaID(id + string(node)), cairn.MakePoolID(node, "fast")})
		}
		return &CreateFencedShare{Create: *c}
	}
	share, server := rapid.SampledFrom(shares).Draw(t, "share"), rapid.SampledFrom(servers).Draw(t, "server")
	replica := rapid.SampledFrom(slices.Collect(v.ReplicasOf(share.ID))).Draw(t, "replica")
	place, isSet := Placement{cairn.ReplicaID(id), cairn.MakePoolID(nodes[0], "fast")}, rapid.Bool().Draw(t, "flag")
	move := newServerMove(v, server, nodes[0], cairn.TaskID(id))
	move.Held = isSet
	commands := []Command{
		&SetNodeState{Node: nodes[0], State: cairn.NodeDown},
		&SetNodeState{Node: nodes[0], State: cairn.NodeUp},
		&SetNodeState{Node: nodes[1], State: cairn.NodeUp},
		&FailoverShares{[]Failover{{Share: share.ID, Replica: replica.ID, Epoch: replica.Epoch, Snapshot: "y1", Keep: cairn.SnapshotID(id), Forced: isSet}}},
		&PromoteShare{Share: share.ID, Replica: replica.ID, Task: cairn.TaskID(id)},
		&MoveShare{Share: share.ID, Task: cairn.TaskID(id), From: replica.ID, To: place},
		&AddReplica{Share: share.ID, Replica: place},
		&RemoveReplica{Replica: replica.ID},
		&DeleteShare{ID: share.ID},
		move,
		&CutOverShareServer{server.ID},
		&CancelShareServerMove{server.ID},
		&AdvanceShareServerMove{server.Node, server.ID, server.Move.ID},
		&ExpireShareServer{server.Node, server.ID, server.UnusedSince},
		&ReportShareServer{Node: nodes[0], ID: server.ID, Generation: server.Generation - 1, Stopped: true},
		newServerReport(server),
		&ReuniteShareServer{share.Active, v.Replica(share.Active).Epoch},
	}
	if task := v.Task(share.ID); task.Running() {
		commands = append(commands, &StopTask{Task: task.ID})
	}
	if choice -= 3; choice < len(commands) {
		return commands[choice]
	}
	return nil
}

// newServerReport returns the report that the holder of a working server would send.
func newServerReport(s *cairn.ShareServer) *ReportShareServer {
	return &ReportShareServer{Node: s.Holder, ID: s.ID, Generation: s.Generation, Stopped: s.Holder != s.Node || s.Want != cairn.Present}
}

// reportReplicas lets each node that is up report the desired state of its replicas, for the given
// number of rounds.
func reportReplicas(t rapid.TB, m *Machine, rounds int) {
	for range rounds {
		for r := range m.View().Replicas() {
			if r = m.View().Replica(r.ID); r != nil && m.View().Node(r.Node).State == cairn.NodeUp {
				applyReport(t, m, newReportOfDesiredState(m.View(), r))
			}
		}
	}
}

// checkAddressesAreHandedOver verifies that a node loses a server's addresses only after it has
// confirmed that, or is down.
func checkAddressesAreHandedOver(t rapid.TB, before, after *View, c Command) {
	for old := range before.ShareServers("") {
		now := after.ShareServer(old.ID)
		if now != nil && !slices.Equal(now.Addresses, old.Addresses) {
			t.Errorf("%T changed the addresses of %s", c, renderServer(old))
		}
		report, isReport := c.(*ReportShareServer)
		hasStopped := isReport && report.ID == old.ID && report.Stopped && report.Node == old.Holder && report.Generation == old.Generation
		if (now == nil || now.Holder != old.Holder) && !hasStopped && after.Node(old.Holder).State != cairn.NodeDown {
			t.Errorf("%T took the addresses from a node that may still answer them: %s", c, renderServer(old))
		}
	}
	for old := range before.Shares("") {
		server, now := before.serverOf(old), after.Share(old.ID)
		if server != nil && now != nil && server.Failover == cairn.FailoverAuto && now.Status == cairn.StatusAvailable && now.Server != server.ID {
			t.Errorf("%T took share %s from %s", c, old.Name, renderServer(server))
		}
	}
}

// checkNetworkInvariants verifies the rules that separate tenants, and that every share that cannot
// be served says so.
func checkNetworkInvariants(t rapid.TB, v *View) {
	subnets := make(map[cairn.Segment]int64)
	for network := range v.ShareNetworks("") {
		for _, subnet := range network.Subnets {
			if subnet.Segment.Kind == "" || network.IsOfFileServer() {
				continue
			}
			subnets[subnet.Segment]++
			if use := getRow(v.segments, segmentKey(subnet.Segment)); use == nil || use.Project != network.Project {
				t.Errorf("%s of %s is on segment %s, which has the row %+v", network.Ref(), network.Project, subnet.Segment, use)
			}
		}
	}
	for use := range scanRows(v.segments, "") {
		if use.Subnets != subnets[use.Segment] {
			t.Errorf("segment %s counts %d subnets, want %d", use.Segment, use.Subnets, subnets[use.Segment])
		}
	}
	owners := make(map[string]string)
	for server := range v.ShareServers("") {
		for _, address := range server.Addresses {
			key := v.SubnetOf(server).Segment.String() + " " + address
			if owners[key] != "" {
				t.Errorf("servers %s and %s both have %s", owners[key], server.Name, key)
			}
			owners[key] = server.Name
		}
		isUnused := firstRow(v.SharesOfServer(server)) == nil
		if v.Node(server.Node) == nil || v.Node(server.Holder) == nil || isUnused != (server.UnusedSince != 0) || !isUnused && server.Want != cairn.Present {
			t.Errorf("%s, unused: %v", renderServer(server), isUnused)
		}
	}
	for share := range scanIndex(v.shares, sharesByServer, "") {
		server := v.serverOf(share)
		if v.ShareNetwork(share.Network).Project != share.Project || share.Server != "" && (server == nil || server.Network != share.Network) {
			t.Errorf("share %s of %s has network %s and server %q", share.Name, share.Project, share.Network, share.Server)
		}
		if v.IsStranded(share) && share.Fault.Healthy() {
			t.Errorf("share %s is stranded without a fault", share.Name)
		}
	}
}

// checkServersSettle verifies that all servers finish their moves once the nodes are healthy, and
// that only the leader's reunion or a free address is still needed by any share.
func checkServersSettle(t rapid.TB, m *Machine) {
	for node := range m.View().Nodes() {
		mustApply(t, m, &SetNodeState{Node: node.ID, State: cairn.NodeUp})
	}
	for round := range 12 {
		reportReplicas(t, m, 2)
		for server := range m.View().ShareServers("") {
			tryApply(t, m, Meta{At: 1}, &CutOverShareServer{server.ID})
			tryApply(t, m, Meta{At: 1}, &AdvanceShareServerMove{server.Node, server.ID, server.Move.ID})
			if server = m.View().ShareServer(server.ID); server != nil {
				tryApply(t, m, Meta{At: 1}, newServerReport(server))
			}
		}
		for move := range m.View().Moves("") {
			if move.Running() {
				tryApply(t, m, Meta{At: 1}, newAdvanceMoveCommand(m.View(), move, cairn.TaskID(fmt.Sprint("last", round, move.ID))))
			}
		}
	}
	v := m.View()
	for server := range v.ShareServers("") {
		if server.Status() != cairn.ServerActive || server.Move.Running() {
			t.Errorf("does not settle:\n%s", renderServers(v))
		}
		for share := range v.LiveSharesOfServer(server) {
			if v.Task(share.ID).Running() || v.IsStranded(share) && server.Failover != cairn.FailoverAuto {
				t.Errorf("share %s does not settle:\n%s", share.Name, renderServers(v))
			}
		}
	}
}
