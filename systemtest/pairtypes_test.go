package systemtest

import (
	"net/netip"
	"os"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The fourth server first only votes, and later becomes the third storage node.
func TestThreeNodesBecomePairAndBack(t *testing.T) {
	t.Parallel()
	if err := busyclient.CheckMachine(); err != nil {
		t.Skip(err)
	}
	withVolumeSharesOf(t, local.Config{Executable: binary, NBDHost: "0.0.0.0"}, 4, "", func(*local.Server) {}, func(c *volumeShareCluster) {
		leaving, joining := c.Servers()[2], c.Servers()[3]
		c.mustRun(nil, "pool", "freeze", joining.Name+"/data")
		busy, err := busyclient.Start(c.ctx, busyclient.Config{
			Cluster: c.Cluster, FirstAddress: netip.MustParsePrefix(serviceAddress + bridgeBits), Dir: c.t.TempDir(), Interval: 50 * time.Millisecond,
		})
		c.mustSucceed(err)
		var shares []*replicatedShare
		for _, client := range busy.Clients {
			share := &replicatedShare{c.cluster, client.Share, ""}
			if share.awaitReplicasInSync(3); share.activeServer() != leaving {
				c.mustRun(nil, "share", "promote", share.name, "--to", leaving.Name)
				share.awaitReplicasInSync(3)
			}
			shares = append(shares, share)
		}
		retype := func(volumeType, shareType string) {
			c.mustRun(nil, "volume", "set", shares[0].name, "--type", volumeType)
			for _, share := range shares[1:] {
				c.mustRun(nil, "share", "set", share.name, "--type", shareType)
			}
		}
		expectReplicas := func(replicas int, change func()) {
			pauses, err := busy.Measure(c.ctx, func() {
				change()
				for _, share := range shares {
					share.awaitReplicasInSync(replicas)
				}
			})
			c.mustSucceed(err)
			for i, share := range shares {
				got, err := share.getShare(c.ctx)
				if c.mustSucceed(err); len(got.GetReplicas()) != replicas || int(got.GetDesiredReplicas()) != replicas {
					c.t.Errorf("%s: has %d of %d replicas, want %d", got.GetName(), len(got.GetReplicas()), got.GetDesiredReplicas(), replicas)
				}
				c.t.Logf("to %d replicas: %s pauses for %s", replicas, got.GetName(), pauses[i])
			}
		}
		expectReplicas(2, func() {
			retype(cairn.PairType, cairn.PairShareType)
			c.mustRun(nil, "node", "retire", leaving.Name, "--timeout", "2m")
		})
		expectReplicas(3, func() {
			c.mustRun(nil, "pool", "thaw", joining.Name+"/data")
			retype(cairn.MirroredType, cairn.MirroredShareType)
		})
		c.mustSucceed(busy.Stop(c.ctx))
	})
}

func (c *devCloud) expectTwoReplicas(id string) {
	c.t.Helper()
	var share cairnv1.Share
	csitest.Must(c.t, protojson.Unmarshal([]byte(c.run("share", "show", id, "-o", "json")), &share))
	if len(share.GetReplicas()) != 2 || share.GetMinCopies() != 1 {
		c.t.Errorf("%s: has %d replicas and min_copies=%d", share.GetName(), len(share.GetReplicas()), share.GetMinCopies())
	}
}

// usePairsThroughOpenStack must run before anything else stores the types.
func (c *devCloud) usePairsThroughOpenStack() {
	share := c.create("shares", `{"share": {"size": 1, "share_proto": "NFS", "share_type": %q}}`, cairn.PairShareType)
	c.expectTwoReplicas(share)
	c.call("DELETE /share/v2/shares/"+share, "")
	c.expectTwoReplicas(c.firstField(c.call("POST /volume/v3/volumes", `{"volume": {"size": 1, "volume_type": %q}}`, cairn.PairType), "id"))
}

func (c *devCloud) usePairsThroughCSI() {
	controller := csitest.StartController(c.t, os.Getenv("CAIRN_CONFIG"))
	for _, claim := range []csitest.Claim{
		{Name: "pair", MiB: 1, Capability: csitest.Capability(csitest.SingleNode, ""), Class: map[string]string{"type": cairn.PairType}},
		{Name: "pair-share", MiB: 1, Capability: csitest.Capability(csitest.ReadWriteMany, ""), Class: map[string]string{"protocol": "nfs", "type": cairn.PairShareType}},
	} {
		volume := controller.Create(claim)
		claim.Name, claim.Snapshot = claim.Name+"-restored", controller.Snapshot(volume, claim.Name)
		restored := controller.Create(claim)
		c.expectTwoReplicas(volume.ID)
		c.expectTwoReplicas(restored.ID)
	}
}
