package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newPairCluster returns four nodes, of which n1 and n2 serve volumes and shares on them.
func newPairCluster(t *testing.T) *testCluster {
	c := newTestCluster(t, 4)
	c.addStorageNodes("n1", "n2")
	return c
}

func (c *testCluster) addStorageNodes(names ...string) {
	for _, name := range names {
		pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName(name).id, "data"))
		pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}
		pool.Capabilities = slices.Sorted(slices.Values(append([]cairn.Capability{cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapVolumeNFS}, pool.Capabilities...)))
		c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	}
}

// createOwnPairType creates the type that the manual of release 0.5.0 recommends.
func (c *testCluster) createOwnPairType() {
	c.t.Helper()
	_, err := c.adminClient().Types().CreateType(c.t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{Name: "pair", Format: "block", Specs: map[string]string{
		"replication_type": "sync", "min_copies": "1", "failover": "auto",
		"snapshot_support": "true", "create_share_from_snapshot_support": "true", "revert_to_snapshot_support": "true",
	}}})
	if err != nil {
		c.t.Fatal(err)
	}
}

// createInSync creates a share or volume of the project "default", and admits its mirrors.
func (c *testCluster) createInSync(api *client.Client, name, typeName string) *cairn.Share {
	c.t.Helper()
	created, err := api.Shares().CreateShare(c.t.Context(), &pb.CreateShareRequest{Name: name, Size: gib, Type: typeName})
	if err != nil {
		c.t.Fatal(err)
	}
	c.reconcileReplicas()
	v := c.machine.View()
	share := v.Share(cairn.ShareID(created.GetShare().GetId()))
	change := &fsm.ChangeMirrors{Node: v.Replica(share.Active).Node, Replica: share.Active, Version: v.MirrorSet(share.ID).Version, IsRescanned: true}
	for r := range v.ReplicasOf(share.ID) {
		if r.ID != share.Active {
			change.Mirrors = append(change.Mirrors, r.ID)
		}
	}
	c.mustApply(change)
	c.reconcileReplicas()
	return c.machine.View().Share(share.ID)
}

func describeReplicas(s *pb.Share) string {
	return fmt.Sprintf("%d of %d", len(s.GetReplicas()), s.GetDesiredReplicas())
}

func TestEveryCreationOfPairHasTwoReplicas(t *testing.T) {
	type response interface{ GetShare() *pb.Share }
	ctx := t.Context()
	for way, create := range map[string]func(api *client.Client, origin *cairn.Share) (response, error){
		"create": func(api *client.Client, origin *cairn.Share) (response, error) {
			return api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "new", Size: gib, Type: origin.Type})
		},
		"clone": func(api *client.Client, origin *cairn.Share) (response, error) {
			return api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "new", SourceShare: string(origin.ID)})
		},
		"restore": func(api *client.Client, origin *cairn.Share) (response, error) {
			backup := &pb.Backup{Id: "b1", Share: qualifiedShareName(origin), Size: gib, Protocol: string(origin.Protocol), Type: origin.Type}
			return api.Backups().RestoreBackup(ctx, &pb.RestoreBackupRequest{Name: "new", Repository: "offsite", Id: "b1", NoWait: true, Backup: backup})
		},
		"import": func(api *client.Client, origin *cairn.Share) (response, error) {
			imported, err := api.Volumes().ImportVolume(ctx, &pb.ImportVolumeRequest{Name: "new", Size: gib, Type: origin.Type})
			return &pb.GetShareResponse{Share: imported.GetVolume()}, err
		},
	} {
		for name, test := range map[string]struct {
			typeName            string
			isOwn, isMirrorDown bool
			want                string
		}{
			"volume":              {typeName: cairn.PairType, want: "2 of 2"},
			"share":               {typeName: cairn.PairShareType, want: "2 of 2"},
			"own type":            {typeName: "pair", isOwn: true, want: "2 of 2"},
			"volume, node down":   {typeName: cairn.PairType, isMirrorDown: true, want: "1 of 2"},
			"share, node down":    {typeName: cairn.PairShareType, isMirrorDown: true, want: "1 of 2"},
			"own type, node down": {typeName: "pair", isOwn: true, isMirrorDown: true, want: "1 of 2"},
		} {
			if way == "import" && test.typeName == cairn.PairShareType {
				continue
			}
			t.Run(way+"/"+name, func(t *testing.T) {
				c := newPairCluster(t)
				if test.isOwn {
					c.createOwnPairType()
				}
				origin := c.createInSync(c.adminClient(), "origin", test.typeName)
				for r := range c.machine.View().ReplicasOf(origin.ID) {
					if test.isMirrorDown && r.ID != origin.Active {
						c.mustApply(&fsm.SetNodeState{Node: r.Node, State: cairn.NodeDown})
					}
				}
				if got, err := create(c.adminClient(), origin); err != nil || describeReplicas(got.GetShare()) != test.want {
					t.Errorf("got %s replicas (%v), want %s", describeReplicas(got.GetShare()), err, test.want)
				}
			})
		}
	}
}

func TestOwnPairTypeFitsTheCluster(t *testing.T) {
	for name, test := range map[string]struct {
		prepare func(*testCluster)
		want    string
	}{
		"two storage nodes":   {func(*testCluster) {}, "2 of 2"},
		"three storage nodes": {func(c *testCluster) { c.addStorageNodes("n3") }, "3 of 3"},
		"the third is down": {func(c *testCluster) {
			c.addStorageNodes("n3")
			c.mustApply(&fsm.SetNodeState{Node: c.nodeByName("n3").id, State: cairn.NodeDown})
		}, "2 of 3"},
		"the third is frozen": {func(c *testCluster) {
			c.addStorageNodes("n3")
			c.mustApply(&fsm.FreezePool{Pool: cairn.MakePoolID(c.nodeByName("n3").id, "data"), Frozen: true})
		}, "2 of 2"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newPairCluster(t)
			test.prepare(c)
			c.createOwnPairType()
			api := c.newUserClient("ann", cairn.UserMember, "web")
			got, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Type: "pair"})
			if err != nil || describeReplicas(got.GetShare()) != test.want {
				t.Errorf("got %s replicas (%v), want %s", describeReplicas(got.GetShare()), err, test.want)
			}
			if capacity, err := api.Quotas().GetCapacity(t.Context(), &pb.GetCapacityRequest{Type: "pair"}); err != nil || capacity.GetLargest() < gib {
				t.Errorf("capacity %v (%v)", capacity, err)
			}
		})
	}
}

func TestCachedImageOfPairHasTwoReplicas(t *testing.T) {
	c := newImageCluster(t, fsm.CurrentVersion)
	c.addStorageNodes("n1")
	c.mustApply(&fsm.DeleteType{Name: "boot"})
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{
		Name: "boot", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true, Clone: true, Specs: map[string]string{cairn.SpecMinCopies: "1"},
	}})
	c.cache("debian", gib)
	c.reconcileReplicas()
	if got := describeReplicas(c.clone("debian", gib, nil)); got != "2 of 2" {
		t.Errorf("got %s replicas", got)
	}
}

func TestOwnPairTypeCanFollowBuiltInOne(t *testing.T) {
	c := newPairCluster(t)
	first := c.createInSync(c.adminClient(), "first", cairn.PairType)
	c.createOwnPairType()
	second, v := c.createInSync(c.adminClient(), "second", "pair"), c.machine.View()
	if got := v.Share(first.ID).Type; got != "pair-builtin" || v.Type(second.Type).Description != "" {
		t.Errorf("the first volume has type %s, and the second %+v", got, v.Type(second.Type))
	}
}

func TestTwoStorageNodesAreAdvisedToUsePair(t *testing.T) {
	for name, test := range map[string]struct {
		typeName, ownType, want string
		replicas                int32
	}{
		"volume":           {typeName: cairn.MirroredType, want: "or use type pair, which"},
		"share":            {typeName: cairn.MirroredShareType, want: "or use type pair-share, which"},
		"the name is used": {typeName: cairn.MirroredType, ownType: "pair", want: "or use a type with min_copies=1"},
		"a pair of three":  {typeName: cairn.PairType, replicas: 3, want: "or request fewer replicas"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newPairCluster(t)
			if test.ownType != "" {
				c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: test.ownType, Format: cairn.FormatBlock}})
			}
			_, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Type: test.typeName, Replicas: test.replicas})
			c.expectError(err, cairn.ErrPrecondition, test.want)
		})
	}
}

func TestOneStorageNodeIsAdvisedToUseLocal(t *testing.T) {
	c := newTestCluster(t, 1)
	c.addStorageNodes("n1")
	for name, want := range map[string]string{cairn.PairType: "such as local:", cairn.PairShareType: "such as local-share:"} {
		_, err := c.adminClient().Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Type: name})
		c.expectError(err, cairn.ErrPrecondition, want)
	}
}

func TestRetypeOfPairAddsThirdReplica(t *testing.T) {
	for from, to := range map[string]string{cairn.PairType: cairn.MirroredType, cairn.PairShareType: cairn.MirroredShareType} {
		t.Run(from, func(t *testing.T) {
			c := newPairCluster(t)
			share := c.createInSync(c.adminClient(), "data", from)
			c.addStorageNodes("n3", "n4")
			got, err := c.adminClient().Shares().RetypeShare(t.Context(), &pb.RetypeShareRequest{Share: string(share.ID), Type: to})
			if c.expectNote(got, err, "until another replica is in sync"); describeReplicas(got.GetShare()) != "3 of 3" {
				t.Errorf("got %s replicas", describeReplicas(got.GetShare()))
			}
		})
	}
}

func TestRetirementLeavesPair(t *testing.T) {
	c := newPairCluster(t)
	c.addStorageNodes("n3")
	api, ctx := c.adminClient(), t.Context()
	v := c.machine.View()
	db := c.createInSync(api, "db", cairn.MirroredType)
	retire := &pb.DrainNodeRequest{Retire: true, Mutation: &pb.Mutation{DryRun: true}}
	for r := range c.machine.View().ReplicasOf(db.ID) {
		if r.ID != db.Active {
			retire.Node = v.Node(r.Node).Name
		}
	}
	_, err := api.Nodes().DrainNode(ctx, retire)
	c.expectError(err, cairn.ErrPrecondition, "or first give it type pair")

	retyped, err := api.Shares().RetypeShare(ctx, &pb.RetypeShareRequest{Share: string(db.ID), Type: cairn.PairType})
	if err != nil || !strings.Contains(strings.Join(retyped.GetTask().GetWarnings(), ""), "has 3 replicas, and type pair needs only 2") {
		t.Fatalf("retype: %v, %v", retyped.GetTask(), err)
	}
	c.reconcileReplicas()
	got, err := api.Nodes().DrainNode(ctx, retire)
	c.expectNote(got, err, "the third replica of default/db, so it is removed")
	if _, err := api.Pools().FreezePool(ctx, &pb.FreezePoolRequest{Pool: retire.GetNode() + "/data", Retire: true}); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("retirement of the pool alone: %v", err)
	}
}

func TestGroupTypeExplainsUnusedBuiltInType(t *testing.T) {
	c := newPairCluster(t)
	_, err := c.adminClient().GroupTypes().CreateGroupType(t.Context(), &pb.CreateGroupTypeRequest{Type: &pb.GroupType{Name: "g", ShareTypes: []string{cairn.PairType}}})
	c.expectError(err, cairn.ErrNotFound, "after its first use")
}
