package server

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestListedCapacityIsTheLargestThatCanBeCreated uses pools with 100, 70 and 40 GiB left.
func TestListedCapacityIsTheLargestThatCanBeCreated(t *testing.T) {
	for name, test := range map[string]struct {
		typeName, drivers, down, filter string
		largest                         int64
		protection                      string
	}{
		"one replica":              {typeName: cairn.VolumeType, largest: 100 * gib, protection: "lost with its disk"},
		"one replica, node down":   {typeName: cairn.VolumeType, down: "n1", largest: 70 * gib},
		"two replicas":             {typeName: cairn.PairType, largest: 70 * gib, protection: "2 synchronous replicas"},
		"three replicas":           {typeName: cairn.MirroredType, largest: 40 * gib, protection: "loses no data"},
		"mirrors, node down":       {typeName: cairn.MirroredType, down: "n1", largest: 40 * gib, protection: "may start with 2"},
		"mirrors, two nodes down":  {typeName: cairn.MirroredType, down: "n1 n3"},
		"asynchronous":             {typeName: cairn.ReplicatedType, largest: 70 * gib, protection: "the last writes"},
		"standby needs the driver": {typeName: cairn.ReplicatedType, drivers: "dir zfs dir", largest: 40 * gib},
		"protocol is not served":   {typeName: cairn.MirroredShareType},
		"maximum in a filter":      {typeName: "filtered", filter: "size <= 5 * GiB", largest: 5 * gib},
		"minimum in a filter":      {typeName: "filtered", filter: "size >= 5 * GiB", largest: 100 * gib},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.serveVolumes(append(strings.Fields(test.drivers), "dir", "dir", "dir")[:3]...)
			api, ctx := c.adminClient("n2"), t.Context() // n2 is not the leader.
			for node, size := range map[string]int64{"n2": 30 * gib, "n3": 60 * gib} {
				if _, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: node, Size: size, Pool: node + "/data"}); err != nil {
					t.Fatal(err)
				}
			}
			if test.filter != "" {
				filtered := &pb.ShareType{Name: test.typeName, Specs: map[string]string{placement.SpecFilter: test.filter}}
				if _, err := api.Types().CreateType(ctx, &pb.CreateTypeRequest{Type: filtered}); err != nil {
					t.Fatal(err)
				}
			}
			for node := range strings.FieldsSeq(test.down) {
				c.mustApply(&fsm.SetNodeState{Node: c.nodeByName(node).id, State: cairn.NodeDown})
			}
			listed, err := api.Types().ListTypes(ctx, &pb.ListTypesRequest{IncludeBuiltIn: true, IncludeCapacity: true})
			if err != nil {
				t.Fatal(err)
			}
			types := listed.GetTypes()
			got := types[slices.IndexFunc(types, func(t *pb.ShareType) bool { return t.GetName() == test.typeName })].GetCapacity()
			if got.GetLargest() != test.largest || !strings.Contains(got.GetProtection(), test.protection) || (got.GetReason() == "") != (test.largest > 0) {
				t.Fatalf("capacity = %v, want %d bytes and %q", got, test.largest, test.protection)
			}
			create := func(size int64) error {
				_, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "new", Size: size, Type: test.typeName})
				return err
			}
			if err := create(max(test.largest+1, gib)); err == nil {
				t.Error("a larger share was created")
			}
			if test.largest == 0 {
				return
			}
			if err := create(test.largest); err != nil {
				t.Errorf("a share of the listed size: %v", err)
			}
		})
	}
}

func TestFollowerListsVersionsOfNodes(t *testing.T) {
	c := newTestCluster(t, 3)
	nodes := c.adminClient("n2").Nodes()
	if listed, err := nodes.ListNodes(t.Context(), &pb.ListNodesRequest{}); err != nil || listed.GetNodes()[2].GetVersion() == "" {
		t.Errorf("ListNodes() = %v, %v", listed, err)
	}
	if got, err := nodes.GetNode(t.Context(), &pb.GetNodeRequest{Node: "n3"}); err != nil || got.GetNode().GetVersion() == "" {
		t.Errorf("GetNode() = %v, %v", got, err)
	}
}
