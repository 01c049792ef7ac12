package server

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (c *testCluster) getServer(api *client.Client, name string) *pb.ShareServer {
	c.t.Helper()
	response, err := api.ShareServers().GetShareServer(c.t.Context(), &pb.GetShareServerRequest{Server: name})
	c.expectError(err, nil, "")
	return response.GetServer()
}

// expectSummaries checks that the explanation of each resource has the text in its summary.
func (c *testCluster) expectSummaries(api *client.Client, text string, resources ...string) {
	c.t.Helper()
	for _, resource := range resources {
		if got, err := api.Cluster().Why(c.t.Context(), &pb.WhyRequest{Resource: resource}); !strings.Contains(got.GetSummary(), text) {
			c.t.Errorf("why %s: %v, %v; want %q", resource, got, err, text)
		}
	}
}

func TestShareServerFaultIsReportedUntilCorrected(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	mia := c.newUserClient("mia", cairn.UserMember, "a")
	c.createService(mia, "corp")
	c.createNetwork(mia, "office", "corp")
	id := c.createShareIn(mia, "office", "docs").GetServerId()
	all := []string{"share/docs", "share-server/" + id, "share-network/office"}
	expectStatus := func(want string) {
		t.Helper()
		network, err := mia.Networks().GetShareNetwork(ctx, &pb.GetShareNetworkRequest{Network: "office"})
		if server := c.getServer(mia, id); server.GetStatus() != want || network.GetNetwork().GetStatus() != want {
			t.Errorf("want %s: %v, %v, %v", want, server, network, err)
		}
	}
	c.expectSummaries(mia, "is starting", all...)

	c.reportServer(id, fsm.ReportShareServer{Fault: cairn.Fault{Code: cairn.FaultExport, Message: "wrong password"}})
	expectStatus("error")
	c.expectSummaries(mia, "wrong password", all...)
	health, err := mia.Cluster().GetHealth(ctx, &pb.GetHealthRequest{})
	if health.GetHealth() != "degraded" || len(health.GetConditions()) != 2 || health.GetConditions()[0].GetReason() != "share_server_fault" {
		t.Errorf("health: %v, %v", health, err)
	}

	_, err = mia.SecurityServices().UpdateSecurityService(ctx, &pb.UpdateSecurityServiceRequest{Service: "corp", Password: new("right")})
	c.expectError(err, nil, "")
	expectStatus("updating")
	c.reportServer(id, fsm.ReportShareServer{})
	expectStatus("active")
	c.expectSummaries(mia, "nothing is pending", "share/docs", "share-network/office")
	if s := c.getServer(mia, id); s.GetDnsName() != s.GetName()+".corp.example" || s.GetAddresses()[0] != "10.0.0.200/24" || s.GetShares()[0].GetName() != "docs" {
		t.Errorf("server: %v", s)
	}
	events, err := mia.Events().ListEvents(ctx, &pb.ListEventsRequest{Resource: "share-server/" + c.getServer(mia, id).GetName()})
	if len(events.GetEvents()) != 3 {
		t.Errorf("want the events creating, fault and active: %v, %v", events, err)
	}
}

func TestWhyExplainsStrandedShare(t *testing.T) {
	c := newNetworkCluster(t)
	admin := c.adminClient()
	c.createNetwork(admin, "office")
	id := c.createShareIn(admin, "office", "docs").GetId()
	other, err := admin.ShareServers().ManageShareServer(t.Context(), &pb.ManageShareServerRequest{Network: "office", Node: "n2", Name: "files"})
	c.expectError(err, nil, "")
	q := &explainer{view: c.machine.View()}
	for server, want := range map[string]string{
		"":                        "has no share server: node n1 reaches no subnet",
		other.GetServer().GetId(): "is active on node n1, but its share server files is on node n2",
	} {
		row := *q.view.Share(cairn.ShareID(id))
		row.Server = cairn.ShareServerID(server)
		if got := q.explainShare(&row).GetSummary(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestManageAndUnmanageShareServer(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient()
	servers := admin.ShareServers()
	c.createNetwork(admin, "office")
	manage := &pb.ManageShareServerRequest{Network: "office", Node: "n3", Name: "Files", Addresses: []string{"10.0.0.5"}}
	_, err := servers.ManageShareServer(ctx, manage)
	c.expectError(err, cairn.ErrNotSupported, "node n3: reaches no subnet")
	for _, manage.Mutation = range []*pb.Mutation{{DryRun: true}, newMutation("manage"), newMutation("manage")} {
		manage.Node = "n2"
		got, err := servers.ManageShareServer(ctx, manage)
		if s := got.GetServer(); s.GetName() != "files" || s.GetAddresses()[0] != "10.0.0.5/24" || !s.GetManaged() {
			t.Fatalf("%v: %v, %v", manage.Mutation, got, err)
		}
	}
	adopt := &pb.ManageShareRequest{Mutation: &pb.Mutation{DryRun: true}, Name: "docs", Node: "n1", Pool: "data", Object: "old", Size: gib, Server: "files"}
	_, err = admin.Shares().ManageShare(ctx, adopt)
	c.expectError(err, cairn.ErrPrecondition, "is on node n2")
	adopt.Node = "n2"
	if got, err := admin.Shares().ManageShare(ctx, adopt); got.GetShare().GetServer() != "files" || got.GetShare().GetNetwork() != "office" {
		t.Errorf("managed share: %v, %v", got, err)
	}

	want := func() cairn.Presence { return c.machine.View().ShareServerByName("files").Want }
	if _, err := servers.DeleteShareServer(ctx, &pb.DeleteShareServerRequest{Server: "files"}); err != nil || want() != cairn.Absent {
		t.Errorf("delete: %s, %v", want(), err)
	}
	removed, err := servers.UnmanageShareServer(ctx, &pb.UnmanageShareServerRequest{Server: "files"})
	if err != nil || want() != cairn.Released {
		t.Fatalf("unmanage: %s, %v", want(), err)
	}
	c.reportServer(removed.GetId(), fsm.ReportShareServer{Stopped: true})
	_, err = servers.GetShareServer(ctx, &pb.GetShareServerRequest{Server: removed.GetId()})
	c.expectError(err, cairn.ErrNotFound, "")
}

func TestMemberUnmanagesOnlyDeletedServer(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	mia, eve := c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("eve", cairn.UserMember, "b")
	network := c.createNetwork(mia, "office").GetId()
	_, err := c.adminClient().ShareServers().ManageShareServer(ctx, &pb.ManageShareServerRequest{Network: network, Node: "n2", Name: "files"})
	c.expectError(err, nil, "")
	unmanage := &pb.UnmanageShareServerRequest{Server: "files"}
	_, err = mia.ShareServers().UnmanageShareServer(ctx, unmanage)
	c.expectError(err, cairn.ErrDenied, "only an operator")
	_, err = mia.Networks().DeleteShareNetwork(ctx, &pb.DeleteShareNetworkRequest{Network: network})
	c.expectError(err, nil, "")
	_, err = eve.ShareServers().UnmanageShareServer(ctx, unmanage)
	c.expectError(err, cairn.ErrNotFound, "")
	_, err = mia.ShareServers().UnmanageShareServer(ctx, unmanage)
	if want := c.machine.View().ShareServerByName("files").Want; err != nil || want != cairn.Released {
		t.Errorf("unmanage: %s, %v", want, err)
	}
}

func TestServerWarningIsVisibleToMembers(t *testing.T) {
	c := newNetworkCluster(t)
	mia := c.newUserClient("mia", cairn.UserMember, "a")
	c.createNetwork(mia, "office")
	id := c.createShareIn(mia, "office", "docs").GetServerId()
	c.reportServer(id, fsm.ReportShareServer{})
	node := c.machine.View().ShareServer(cairn.ShareServerID(id)).Node
	c.mustApply(&fsm.ReportLoops{Node: node, Failing: []cairn.LoopFailure{{Node: node, ID: cairn.LoopID{Loop: cairn.LoopDomain, Instance: id}, Owner: id, Message: "no name"}}})
	got, err := mia.ShareServers().GetShareServer(t.Context(), &pb.GetShareServerRequest{Server: id})
	if s := got.GetServer(); s.GetStatus() != "active" || s.GetHealth() != "degraded" {
		t.Errorf("got %v, %v; want an active, degraded server", s, err)
	}
	why, err := mia.Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "share-server/" + id})
	if !strings.HasSuffix(why.GetSummary(), ": no name") {
		t.Errorf("why: %q, %v", why.GetSummary(), err)
	}
}

func TestCheckAndCancelShareServerMove(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient()
	servers := admin.ShareServers()
	c.createNetwork(admin, "office")
	id := c.createShareIn(admin, "office", "docs").GetServerId()
	c.reportServer(id, fsm.ReportShareServer{})
	_, err := servers.MoveShareServer(ctx, &pb.MoveShareServerRequest{Server: id, Node: "n3"})
	c.expectError(err, cairn.ErrNotSupported, "node n3: does not reach the subnet")
	_, err = servers.MoveShareServer(ctx, &pb.MoveShareServerRequest{Server: id, Node: "n2", Pool: "n3/data"})
	c.expectError(err, cairn.ErrInvalid, "is not on node n2")
	check, err := servers.MoveShareServer(ctx, &pb.MoveShareServerRequest{Mutation: &pb.Mutation{DryRun: true}, Server: id})
	if check.GetNode() != "n2" || len(check.GetCopies()) != 1 || check.GetCopies()[0].GetPool() != "n2/data" || c.getServer(admin, id).GetMove() != nil {
		t.Errorf("check: %v, %v", check, err)
	}
	for range 2 { // The retry cannot plan the move again, because the server is moving.
		got, err := servers.MoveShareServer(ctx, &pb.MoveShareServerRequest{Mutation: newMutation("move"), Server: id})
		if move := got.GetServer().GetMove(); got.GetNode() != "n2" || move.GetStep() != "copying" || move.GetPercent() != 0 {
			t.Fatalf("move: %v, %v", got, err)
		}
	}
	c.expectSummaries(admin, "has been moving to node n2", "share/docs", "share-server/"+id, "share-network/office")
	v := c.machine.View()
	targets := moveTargets(v, v.ShareServer(cairn.ShareServerID(id)))
	for received, want := range map[int64]int32{1: 25, 4: 99} {
		if got := copyPercent(v, targets, map[cairn.ReplicaID]*SyncState{targets[0].ID: {Received: received, Total: 4}}); got != want {
			t.Errorf("%d of 4 bytes received: %d%%, want %d%%", received, got, want)
		}
	}
	if got, err := servers.CancelShareServerMove(ctx, &pb.CancelShareServerMoveRequest{Server: id}); got.GetServer().GetMove().GetState() != "cancelled" {
		t.Errorf("cancel: %v, %v", got, err)
	}
}

func TestOnlyOperatorCancelsTaskOfServerMove(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient()
	mia := c.newUserClient("mia", cairn.UserMember, "a")
	c.createNetwork(mia, "office")
	moved, err := admin.ShareServers().MoveShareServer(ctx, &pb.MoveShareServerRequest{Server: c.createShareIn(mia, "office", "docs").GetServerId()})
	c.expectError(err, nil, "")
	request := &pb.CancelTaskRequest{Id: moved.GetTask().GetId()}
	_, err = mia.Tasks().CancelTask(ctx, request)
	c.expectError(err, cairn.ErrDenied, "operator")
	if got, err := admin.Tasks().CancelTask(ctx, request); got.GetTask().GetState() != "cancelled" {
		t.Errorf("cancel: %v, %v", got, err)
	}
}

func TestDrainNamesShareWhoseMoveIsRejected(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient()
	// Node n2 has a subnet of its own, whose only address belongs to a server of another policy.
	one := cairn.Addressing{CIDR: "10.0.0.0/24", First: "10.0.0.9", Last: "10.0.0.9"}
	network := cairn.ShareNetwork{ID: cairn.ShareNetworkID(newID()), Project: "default", Details: cairn.Details{Name: "office"}}
	c.mustApply(&fsm.CreateShareNetwork{Network: network, Subnets: []fsm.NewSubnet{
		{Subnet: cairn.Subnet{ID: "w", Zone: "z1"}}, {Subnet: cairn.Subnet{ID: "e", Zone: "z2", IPv4: one}},
	}})
	c.mustApply(&fsm.ManageShareServer{ID: "other", Network: network.ID, Node: c.machine.View().NodeByName("n2").ID, Failover: cairn.FailoverAuto})
	c.createShareIn(admin, "office", "docs")
	got, err := admin.Nodes().DrainNode(ctx, &pb.DrainNodeRequest{Node: "n1"})
	if !strings.Contains(strings.Join(got.GetStaying(), ""), "share/docs: needs a new share server on node n2") {
		t.Errorf("drain: %v, %v", got.GetStaying(), err)
	}
}

func TestHeldShareServerMoveWaitsForCutOverAndOldNode(t *testing.T) {
	c, ctx := newNetworkCluster(t), t.Context()
	admin := c.adminClient()
	servers := admin.ShareServers()
	c.createNetwork(admin, "office")
	managed, err := servers.ManageShareServer(ctx, &pb.ManageShareServerRequest{Network: "office", Node: "n1", Name: "files"})
	c.expectError(err, nil, "")
	c.reportServer(managed.GetServer().GetId(), fsm.ReportShareServer{})
	held, err := servers.MoveShareServer(ctx, &pb.MoveShareServerRequest{Server: "files", Hold: true})
	if move := held.GetServer().GetMove(); move.GetStep() != "in sync" || move.GetPercent() != 100 {
		t.Fatalf("move: %v, %v", held, err)
	}
	c.expectSummaries(admin, "cairn share-server cut-over files", "share-server/files")
	_, err = servers.CutOverShareServer(ctx, &pb.CutOverShareServerRequest{Server: "files"})
	c.expectError(err, nil, "")
	row := c.machine.View().ShareServerByName("files")
	for range 2 {
		c.mustApply(&fsm.AdvanceShareServerMove{Node: row.Node, ID: row.ID, Move: row.Move.ID})
	}
	if s := c.getServer(admin, "files"); s.GetMove().GetState() != "succeeded" || s.GetNode() != "n2" || s.GetPreviousNode() != "n1" || s.GetStatus() != "starting" {
		t.Errorf("after the cutover: %v", s)
	}
	c.expectSummaries(admin, "until node n1 has released its addresses", "share-server/files", "share-network/office")
}
