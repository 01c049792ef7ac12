package server

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// imageCluster has volumes only on n3, and calls n2, which forwards to the leader.
type imageCluster struct {
	*testCluster
	admin pb.VolumeServiceClient
	ann   pb.ShareServiceClient
}

func newImageCluster(t *testing.T, version uint32, extra ...cairn.Capability) imageCluster {
	c := imageCluster{testCluster: newTestClusterAtVersion(t, 3, version)}
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n3").id, "data"))
	pool.Protocols, pool.Capabilities = []cairn.Protocol{cairn.ProtocolNBD}, slices.Concat(pool.Capabilities, extra)
	slices.Sort(pool.Capabilities)
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	c.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "boot", Format: cairn.FormatBlock, Snapshots: true, Clone: true}})
	c.newUserClient("ann", cairn.UserMember, "web")
	server := c.nodeByName("n2").server
	c.admin = pb.NewVolumeServiceClient(server.Conn(Principal{User: "admin", FrontEnd: cairn.ViaOpenStack}))
	c.ann = pb.NewShareServiceClient(server.Conn(Principal{User: "ann", FrontEnd: cairn.ViaOpenStack}))
	return c
}

func (c imageCluster) expectError(got, want error) {
	c.t.Helper()
	if !errors.Is(got, want) {
		c.t.Fatalf("got the error %v, want %v", got, want)
	}
}

func (c imageCluster) startImport(image string, size int64, want error) cairn.TaskID {
	c.t.Helper()
	response, err := c.admin.ImportVolume(WithCachedImage(c.t.Context(), image), &pb.ImportVolumeRequest{Project: string(cairn.ImageCacheProject), Name: image, Size: size, Type: "boot"})
	c.expectError(err, want)
	c.reconcileReplicas()
	return cairn.TaskID(response.GetTask().GetId())
}

func (c imageCluster) cache(image string, size int64) *cairn.Share {
	c.t.Helper()
	task, v := c.startImport(image, size, nil), c.machine.View()
	share := v.ShareByName(cairn.ImageCacheProject, cairn.FormatBlock, image)
	advance := func(step string) fsm.Command {
		return &fsm.AdvanceImport{Node: v.Replica(share.Active).Node, Task: task, Replica: share.Active, Step: step}
	}
	for _, step := range []fsm.Command{advance(cairn.StepOpening), &fsm.RenewLease{Task: task, Duration: int64(cairn.TransferLease), Complete: true}, advance(cairn.StepFinishing)} {
		c.mustApply(step)
		c.clone(image, size, cairn.ErrNotFound)
		c.startImport(image, size, cairn.ErrExists)
	}
	return share
}

// clone sends its request twice, as after a lost response.
func (c imageCluster) clone(image string, size int64, want error) (volume *pb.Share) {
	c.t.Helper()
	request := &pb.CreateShareRequest{Mutation: &pb.Mutation{Token: newID()}, Name: "v" + newID(), Size: size, Type: "boot", Format: "block"}
	for range 2 {
		response, err := c.ann.CreateShare(WithCachedImage(c.t.Context(), image), request)
		c.expectError(err, want)
		volume = response.GetShare()
	}
	return volume
}

func (c imageCluster) expectImages(want ...string) {
	c.t.Helper()
	c.reconcileReplicas()
	var got []string
	v := c.machine.View()
	for r := range v.Replicas() {
		if s := v.Share(r.Share); s.IsCachedImage {
			got = append(got, s.Name)
		}
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		c.t.Fatalf("got the images %q, want %q", got, want)
	}
}

func TestImageCacheIsBounded(t *testing.T) {
	c := newImageCluster(t, fsm.CurrentVersion)
	c.mustApply(&fsm.ChangeQuota{Project: cairn.ImageCacheProject, Shares: new(int64(2)), Bytes: new(int64(4 * gib))})
	for _, name := range []string{"z", "a", "b"} {
		c.cache(name, gib)
	}
	c.expectImages("a", "b")
	c.clone("a", gib, nil)
	c.startImport("c", 4*gib, cairn.ErrQuota) // The clone still needs its image.
	c.expectImages("a", "b")
	c.cache("c", 4*gib)
	c.expectImages("c")
}

func TestImageCacheRetainsOriginsOfLinkedClones(t *testing.T) {
	c := newImageCluster(t, fsm.CurrentVersion, cairn.CapLinkedClone)
	c.mustApply(&fsm.ChangeQuota{Project: cairn.ImageCacheProject, Shares: new(int64(1))})
	c.cache("a", gib)
	volume := c.clone("a", gib, nil)
	c.reconcileReplicas()
	c.cache("b", gib)
	c.expectImages("a", "b")
	c.mustApply(&fsm.DeleteShare{ID: cairn.ShareID(volume.GetId())})
	c.reconcileReplicas()
	c.cache("c", gib)
	c.expectImages("c")
}

func TestImageCacheIsHiddenFromMembers(t *testing.T) {
	c, ctx := newImageCluster(t, fsm.CurrentVersion), t.Context()
	image := c.cache("a", gib)
	volume, v := c.clone("a", 2*gib, nil), c.machine.View()
	if usage := v.Usage("web"); volume.GetSourceSnapshot() != "" || usage.Bytes != 2*gib || usage.Snapshots != 0 {
		t.Errorf("got the volume %v and the usage %+v", volume, usage)
	}
	c.reconcileReplicas()
	_, err := c.ann.CreateShare(ctx, &pb.CreateShareRequest{Name: "direct", SourceSnapshot: string(v.Share(cairn.ShareID(volume.GetId())).Source)})
	c.expectError(err, cairn.ErrNotFound)
	purge := &pb.DeleteShareRequest{Share: string(image.ID), Now: true}
	_, err = c.ann.DeleteShare(ctx, purge)
	c.expectError(err, cairn.ErrNotFound)
	_, err = c.newUserClient("bob", cairn.UserMember, cairn.ImageCacheProject).Shares().DeleteShare(ctx, purge)
	c.expectError(err, cairn.ErrDenied)
	c.expectError(c.applyEntry(fsm.Meta{}, &fsm.RestoreShare{ID: image.ID}).Err, cairn.ErrNotSupported)
	_, err = c.newUserClient("olga", cairn.UserOperator, "").Shares().DeleteShare(ctx, purge)
	c.expectError(err, nil)
	c.expectImages()
}

func TestImageCacheBlocksNothing(t *testing.T) {
	for name, command := range map[string]func(*cairn.ShareType, cairn.NodeID) fsm.Command{
		"delete the type": func(*cairn.ShareType, cairn.NodeID) fsm.Command { return &fsm.DeleteType{Name: "boot"} },
		"change the type": func(t *cairn.ShareType, _ cairn.NodeID) fsm.Command {
			return &fsm.UpdateType{ID: t.ID(), Type: *t, RequireUnused: true}
		},
		"remove the node": func(_ *cairn.ShareType, node cairn.NodeID) fsm.Command { return &fsm.RemoveNode{Node: node} },
	} {
		t.Run(name, func(t *testing.T) {
			c := newImageCluster(t, fsm.CurrentVersion)
			image := c.cache("complete", gib)
			c.startImport("incomplete", gib, nil)
			c.mustApply(command(c.machine.View().Type("boot"), c.nodeByName("n3").id))
			if s := c.machine.View().Share(image.ID); s != nil {
				c.mustApply(&fsm.ExpireShare{Node: c.nodeByName("n3").id, ID: s.ID, Binned: s.Bin.Until})
			}
			c.expectImages()
		})
	}
}

func TestImageCacheFollowsFreeSpace(t *testing.T) {
	c := newImageCluster(t, fsm.CurrentVersion)
	c.cache("a", gib)
	c.serveVolumes("dir")
	first := c.clone("a", 30*gib, nil)
	c.cache("a", gib)
	if second := c.clone("a", gib, nil); first.GetReplicas()[0].GetNode() != "n3" || second.GetReplicas()[0].GetNode() != "n1" {
		t.Errorf("got the replicas %v and %v", first.GetReplicas(), second.GetReplicas())
	}
}

func TestImageCacheRejects(t *testing.T) {
	t.Run("older nodes", func(t *testing.T) { newImageCluster(t, 8).startImport("a", gib, cairn.ErrNotSupported) })
	t.Run("thick pool", func(t *testing.T) {
		newImageCluster(t, fsm.CurrentVersion, cairn.CapThick).startImport("a", gib, cairn.ErrNotSupported)
	})
	t.Run("failed import", func(t *testing.T) {
		c := newImageCluster(t, fsm.CurrentVersion)
		c.mustApply(&fsm.RenewLease{Task: c.startImport("a", gib, nil), Duration: int64(cairn.TransferLease), Failure: "wrong checksum"})
		c.expectImages()
	})
}
