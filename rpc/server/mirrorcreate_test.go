package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// serveVolumes makes the pools of the first nodes serve volumes, with one driver for each node.
func (c *testCluster) serveVolumes(drivers ...string) {
	for i, driver := range drivers {
		pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName(fmt.Sprintf("n%d", i+1)).id, "data"))
		pool.Driver, pool.Protocols = driver, []cairn.Protocol{cairn.ProtocolISCSI, cairn.ProtocolNBD, cairn.ProtocolWebDAV}
		c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	}
}

// setMirrors makes the standbys on the named nodes the members of a volume in project "default".
func (c *testCluster) setMirrors(volume string, nodes ...string) {
	c.t.Helper()
	v := c.machine.View()
	share := v.ShareByName("default", cairn.FormatBlock, volume)
	change := &fsm.ChangeMirrors{Node: v.Replica(share.Active).Node, Replica: share.Active, Version: v.MirrorSet(share.ID).Version, IsRescanned: true, Reason: "it is slow"}
	for _, node := range nodes {
		r, err := findShareReplica(v, share, node)
		if err != nil {
			c.t.Fatal(err)
		}
		change.Mirrors = append(change.Mirrors, r.ID)
	}
	c.mustApply(change)
}

func mirroredRequest(name string) *pb.CreateShareRequest {
	return &pb.CreateShareRequest{Name: name, Size: gib, Format: "block", Type: cairn.MirroredType}
}

func TestMirroredTypeIsStoredByItsFirstVolume(t *testing.T) {
	c := newTestCluster(t, 3)
	c.serveVolumes("dir", "btrfs", "zfs")
	member, ctx := c.newUserClient("ann", cairn.UserMember, "web"), t.Context()
	dryRun, tooSmall := mirroredRequest("db"), mirroredRequest("db")
	dryRun.Mutation, tooSmall.Replicas = &pb.Mutation{DryRun: true}, 1
	if response, err := member.Shares().CreateShare(ctx, dryRun); err != nil || len(response.GetShare().GetReplicas()) != 3 {
		t.Errorf("dry run: %v, %v", response, err)
	}
	if _, err := member.Shares().CreateShare(ctx, tooSmall); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("one replica: %v", err)
	}
	if c.machine.View().Type(cairn.MirroredType) != nil {
		t.Error("a request that created no volume stored the type")
	}
	request := mirroredRequest("db")
	request.PreferredProtocol = "iscsi"
	for _, existed := range []bool{false, true} {
		response, err := member.Shares().CreateShare(ctx, request)
		if s := response.GetShare(); err != nil || response.GetExisted() != existed || len(s.GetReplicas()) != 3 || s.GetProtocol() != "nbd" || s.GetMinCopies() != 2 {
			t.Fatalf("CreateShare() = %v, %v", response, err)
		}
	}
	if kind := c.machine.View().Type(cairn.MirroredType); kind.Failover != cairn.FailoverAuto {
		t.Errorf("stored type: %+v", kind)
	}
}

func TestMirroredVolumeOverISCSI(t *testing.T) {
	c := newTestCluster(t, 3)
	for pool := range c.machine.View().Pools() {
		row := *pool
		row.Protocols = []cairn.Protocol{cairn.ProtocolISCSI}
		row.Capabilities = slices.Sorted(slices.Values(append(slices.Clone(pool.Capabilities), cairn.CapFence)))
		c.mustApply(&fsm.RegisterPools{Node: row.Node, Pools: []cairn.Pool{row}})
	}
	request := mirroredRequest("db")
	request.Replicas = 4
	if _, err := c.adminClient().Shares().CreateShare(t.Context(), request); err == nil || !strings.Contains(err.Error(), "need 4 nodes with a pool that serves iscsi") {
		t.Errorf("four replicas: %v", err)
	}
	response, err := c.adminClient().Shares().CreateShare(t.Context(), mirroredRequest("db"))
	if response.GetShare().GetProtocol() != "iscsi" {
		t.Errorf("CreateShare() = %v, %v", response, err)
	}
}

func TestOwnTypeNamedMirroredIsRetained(t *testing.T) {
	c := newTestCluster(t, 3)
	c.serveVolumes("dir", "dir", "dir")
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: cairn.MirroredType, Format: cairn.FormatBlock}})
	response, err := c.adminClient().Shares().CreateShare(t.Context(), mirroredRequest("db"))
	if s := response.GetShare(); err != nil || len(s.GetReplicas()) != 1 || s.GetMinCopies() != 0 {
		t.Errorf("CreateShare() = %v, %v", response, err)
	}
}

func TestMirroredTypeExplainsWhatIsMissing(t *testing.T) {
	for name, test := range map[string]struct {
		version uint32
		drivers []string
		want    string
	}{
		"upgrade":   {fsm.MirrorsVersion - 1, []string{"dir", "dir", "dir"}, "when every node is upgraded"},
		"no server": {fsm.CurrentVersion, nil, "no node serves volumes yet"},
		"one node":  {fsm.CurrentVersion, []string{"dir"}, "and the cluster has 1; add nodes, or use another type"},
		"two nodes": {fsm.CurrentVersion, []string{"dir", "dir"}, "3 replicas of type mirrored need 3 nodes with a pool that serves nbd, and the cluster has 2; add nodes, or use type pair,"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestClusterAtVersion(t, 3, test.version)
			c.serveVolumes(test.drivers...)
			if _, err := c.adminClient().Shares().CreateShare(t.Context(), mirroredRequest("db")); err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("CreateShare() = %v, want %q", err, test.want)
			}
		})
	}
}

func TestMirrorsMixDrivers(t *testing.T) {
	c := newTestCluster(t, 4)
	c.serveVolumes("dir", "btrfs", "zfs", "lvm")
	api, ctx, dryRun := c.adminClient(), t.Context(), &pb.Mutation{DryRun: true}
	created, err := api.Shares().CreateShare(ctx, mirroredRequest("db"))
	if err != nil {
		t.Fatal(err)
	}
	replicas := created.GetShare().GetReplicas()
	c.reconcileReplicas()
	c.setMirrors("db", replicas[1].GetNode(), replicas[2].GetNode())
	c.reconcileReplicas()
	added, err := api.Replicas().AddReplica(ctx, &pb.AddReplicaRequest{Mutation: dryRun, Share: "volume/db"})
	if err != nil {
		t.Fatalf("add a replica: %v", err)
	}
	free := added.GetReplica().GetNode() + "/data"
	for _, pool := range []string{"", free} {
		if moved, err := api.Shares().MoveShare(ctx, &pb.MoveShareRequest{Mutation: dryRun, Share: "volume/db", Pool: pool}); err != nil || moved.GetPool() != free {
			t.Errorf("move to %q: %v, %v", pool, moved, err)
		}
	}
	clone, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "clone", Format: "block", SourceShare: "volume/db"})
	if err != nil || len(clone.GetShare().GetReplicas()) != 3 {
		t.Errorf("clone: %v, %v", clone, err)
	}
	imported, err := api.Volumes().ImportVolume(ctx, &pb.ImportVolumeRequest{Name: "image", Size: gib, Type: cairn.MirroredType})
	if err != nil || len(imported.GetVolume().GetReplicas()) != 3 {
		t.Errorf("import: %v, %v", imported, err)
	}
}

func TestMessagesAboutVolumesDoNotSayShare(t *testing.T) {
	c := newTestCluster(t, 3)
	c.serveVolumes("dir", "dir", "dir")
	api, ctx := c.adminClient(), t.Context()
	if _, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "db", Size: gib, Format: "block"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	c.createSnapshot(api, "volume/db", "before")
	_, tooLarge := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "big", Size: 1 << 49, Format: "block"})
	_, badName := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "a b", Size: gib, Format: "block"})
	_, noSnapshot := api.Snapshots().GetSnapshot(ctx, &pb.GetSnapshotRequest{Share: "volume/db", Snapshot: "none"})
	_, noReplica := api.Replicas().RemoveReplica(ctx, &pb.RemoveReplicaRequest{Share: "volume/db", Replica: "none"})
	_, typeInUse := api.Types().DeleteType(ctx, &pb.DeleteTypeRequest{Name: cairn.VolumeType})
	events, err := api.Events().ListEvents(ctx, &pb.ListEventsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	texts := []string{fmt.Sprint(tooLarge), fmt.Sprint(badName), fmt.Sprint(noSnapshot), fmt.Sprint(noReplica), fmt.Sprint(typeInUse)}
	for _, e := range events.GetEvents() {
		if strings.Contains(e.GetMessage(), " db") {
			texts = append(texts, e.GetMessage())
		}
	}
	for _, text := range texts {
		if strings.Contains(text, "share") || !strings.Contains(text, "volume") {
			t.Error(text)
		}
	}
}

func TestNodeStopReportsFailoverOfPrimary(t *testing.T) {
	for name, test := range map[string]struct {
		mirrors [][]string // the mirrors in sync, after each change
		want    string
	}{
		"two mirrors":              {[][]string{{"n2", "n3"}}, "would fail over"},
		"one mirror":               {[][]string{{"n2", "n3"}, {"n2"}}, "its hosts would wait for another mirror"},
		"the last mirror has left": {[][]string{{"n2"}, nil}, "would lose no data, but its hosts would wait"},
		"no mirror was in sync":    {nil, "no other replica can take over (the replica on node n"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.serveVolumes("dir", "dir", "dir")
			api, request := c.adminClient(), mirroredRequest("db")
			request.Pool = "n1" // The node has one pool.
			if _, err := api.Shares().CreateShare(t.Context(), request); err != nil {
				t.Fatal(err)
			}
			c.reconcileReplicas()
			for _, mirrors := range test.mirrors {
				c.setMirrors("db", mirrors...)
			}
			response, err := api.Nodes().CheckNodeStop(t.Context(), &pb.CheckNodeStopRequest{Node: "n1"})
			if err != nil || !strings.Contains(response.String(), test.want) {
				t.Errorf("%v, %v; want %q", response, err, test.want)
			}
		})
	}
}

func TestNodeStopNamesHostsThatLoseTheDisk(t *testing.T) {
	for name, test := range map[string]struct {
		isHere        bool
		address, want string
	}{
		"QEMU":                 {false, "", "host web1 loses the disk"},
		"QEMU with an address": {false, "10.0.0.9/24", "while its hosts wait"},
		"Cairn's client":       {true, "", "while its hosts wait"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.serveVolumes("dir", "dir", "dir")
			api, request := c.adminClient(), mirroredRequest("db")
			request.Pool, request.ServiceAddress = "n1", test.address
			if _, err := api.Shares().CreateShare(t.Context(), request); err != nil {
				t.Fatal(err)
			}
			c.reconcileReplicas()
			c.setMirrors("db", "n2", "n3")
			if _, err := api.Volumes().AttachVolume(t.Context(), &pb.AttachVolumeRequest{Volume: "db", Host: "web1", ReplaysWrites: test.isHere}); err != nil {
				t.Fatal(err)
			}
			response, err := api.Nodes().CheckNodeStop(t.Context(), &pb.CheckNodeStopRequest{Node: "n1"})
			if err != nil || !strings.Contains(strings.Join(response.GetReasons(), ""), test.want) {
				t.Errorf("got %v, %v; want %q", response, err, test.want)
			}
		})
	}
}

func TestSynchronousCloneIsPlacedWithItsSource(t *testing.T) {
	c := newTestCluster(t, 5)
	c.serveVolumes("dir", "dir", "dir", "dir", "dir")
	api := c.adminClient()
	create := func(request *pb.CreateShareRequest) (nodes []string) {
		created, err := api.Shares().CreateShare(t.Context(), request)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range created.GetShare().GetReplicas() {
			nodes = append(nodes, r.GetNode())
		}
		return nodes
	}
	source := create(mirroredRequest("db"))
	c.reconcileReplicas()
	c.setMirrors("db", source[1:]...)
	c.reconcileReplicas()
	snapshot := c.createSnapshot(api, "volume/db", "s").GetId()
	c.reconcileReplicas()
	for _, test := range []struct {
		request *pb.CreateShareRequest
		want    []string
	}{
		{&pb.CreateShareRequest{Name: "snapshot", SourceSnapshot: snapshot}, source},
		{&pb.CreateShareRequest{Name: "volume", SourceShare: "volume/db"}, source},
		{&pb.CreateShareRequest{Name: "single", SourceSnapshot: snapshot, Type: cairn.VolumeType}, source[:1]},
	} {
		if got := create(test.request); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(test.want))) {
			t.Errorf("%s: is on %v, want %v", test.request.GetName(), got, test.want)
		}
	}
}
