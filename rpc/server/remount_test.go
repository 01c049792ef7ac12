package server

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newFileServingCluster returns four nodes whose pools serve NFS and SMB on volumes, and the listed
// protocols natively.
func newFileServingCluster(t *testing.T, driver string, native ...cairn.Protocol) (*testCluster, *client.Client) {
	c := newTestCluster(t, 4)
	for p := range c.machine.View().Pools() {
		pool := *p
		pool.Driver, pool.Protocols = driver, append(native, cairn.ProtocolWebDAV)
		pool.Capabilities = append([]cairn.Capability{cairn.CapFence, cairn.CapLiveSnapshot, cairn.CapVolumeNFS, cairn.CapVolumeSMB}, p.Capabilities...)
		slices.Sort(pool.Capabilities)
		c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	}
	return c, c.adminClient()
}

func (c *testCluster) createAvailableShare(api *client.Client, request *pb.CreateShareRequest) {
	c.t.Helper()
	if _, err := api.Shares().CreateShare(c.t.Context(), request); err != nil {
		c.t.Fatal(err)
	}
	c.reconcileReplicas()
	v := c.machine.View()
	share := v.ShareByName("default", cairn.FormatFiles, request.GetName())
	if set := v.MirrorSet(share.ID); set != nil {
		change := &fsm.ChangeMirrors{Node: v.Replica(share.Active).Node, Replica: share.Active, Version: set.Version, IsRescanned: true}
		for r := range v.ReplicasOf(share.ID) {
			if r.ID != share.Active {
				change.Mirrors = append(change.Mirrors, r.ID)
			}
		}
		c.mustApply(change)
		c.reconcileReplicas()
	}
}

func TestCommandsSayWhenClientsMustMountAgain(t *testing.T) {
	const address = "10.0.0.9/24"
	for name, test := range map[string]struct{ driver, kind, protocol, address, move, revert string }{
		"mirrored":                   {"dir", cairn.MirroredShareType, "nfs", address, "", "must mount it again"},
		"mirrored without address":   {"dir", cairn.MirroredShareType, "nfs", "", "at the new location", "must mount it again"},
		"mirrored SMB":               {"dir", cairn.MirroredShareType, "smb", address, "", ""},
		"SMB without address":        {"btrfs", cairn.ReplicatedType, "smb", "", "at the new location", ""},
		"asynchronous on btrfs":      {"btrfs", cairn.ReplicatedType, "nfs", address, "handles become stale", "must mount it again"},
		"asynchronous on ZFS":        {"zfs", cairn.ReplicatedType, "nfs", address, "if Ganesha serves it", "must mount it again"},
		"WebDAV, which has no mount": {"btrfs", cairn.ReplicatedType, "webdav", "", "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			c, api := newFileServingCluster(t, test.driver, cairn.ProtocolNFS, cairn.ProtocolSMB)
			c.createAvailableShare(api, &pb.CreateShareRequest{Name: "docs", Size: gib, Type: test.kind, Protocol: test.protocol, ServiceAddress: test.address})
			ctx, dryRun := t.Context(), &pb.Mutation{DryRun: true}
			expect := func(what string, notes []string, err error, want string) {
				t.Helper()
				if got := strings.Join(notes, "\n"); err != nil || !strings.Contains(got, want) || want == "" && got != "" {
					t.Errorf("%s: notes %q, %v; want %q", what, got, err, want)
				}
			}
			v := c.machine.View()
			share := v.ShareByName("default", cairn.FormatFiles, "docs")
			moved, err := api.Shares().MoveShare(ctx, &pb.MoveShareRequest{Mutation: dryRun, Share: "docs"})
			expect("move", moved.GetNotes(), err, test.move)
			drained, err := api.Nodes().DrainNode(ctx, &pb.DrainNodeRequest{Mutation: dryRun, Node: nodeName(v, v.Replica(share.Active).Node)})
			isAboutMargin := func(note string) bool { return strings.HasPrefix(note, "warning: while node") }
			expect("drain", slices.DeleteFunc(drained.GetNotes(), isAboutMargin), err, test.move)
			for r := range v.ReplicasOf(share.ID) {
				if r.ID != share.Active {
					expect("promotion", promotionNotes(v, share, r.ID), nil, test.move)
					moved, err = api.Shares().MoveShare(ctx, &pb.MoveShareRequest{Mutation: dryRun, Share: "docs", Replica: string(r.ID)})
					expect("move of a standby", moved.GetNotes(), err, "")
				}
			}
			expect("revert", revertNotes(share), nil, test.revert)
		})
	}
}

func TestShareOnVolumeIsTreatedAsShare(t *testing.T) {
	c, api := newFileServingCluster(t, "dir")
	ctx := t.Context()
	for _, request := range []*pb.ExplainPlacementRequest{{Size: gib, Type: cairn.MirroredShareType}, {Size: gib, Protocol: "nfs"}} {
		if got, err := api.Cluster().ExplainPlacement(ctx, request); err != nil || got.GetChosen() == "" {
			t.Errorf("placement of %v: %v, %v; want the pool that a creation would get", request, got, err)
		}
	}
	if got, err := api.Quotas().GetCapacity(ctx, &pb.GetCapacityRequest{Type: cairn.MirroredShareType}); err != nil || got.GetAvailable() == 0 {
		t.Errorf("capacity: %v, %v", got, err)
	}
	c.createAvailableShare(api, &pb.CreateShareRequest{Name: "team", Size: gib, Type: cairn.MirroredShareType})
	if _, err := api.Shares().UnmanageShare(ctx, &pb.UnmanageShareRequest{Share: "team"}); !errors.Is(err, cairn.ErrNotSupported) {
		t.Errorf("unmanage: %v", err)
	}
	if _, err := api.Volumes().ScrubVolume(ctx, &pb.ScrubVolumeRequest{Volume: "share/team"}); err != nil {
		t.Errorf("scrub: %v", err)
	}
	v := c.machine.View()
	share := v.ShareByName("default", cairn.FormatFiles, "team")
	c.mustApply(&fsm.ChangeMirrors{Node: v.Replica(share.Active).Node, Replica: share.Active, Version: v.MirrorSet(share.ID).Version, IsRescanned: true, Reason: "it is slow"})
	v = c.machine.View()
	shown := sharePB(v, v.Share(share.ID), nil)
	if shown.GetScrub().GetChecksums() == "" || len(shown.GetConditions()) == 0 {
		t.Errorf("the share lacks its checksum state or a condition: %v", shown)
	}
	texts := []string{shown.String()}
	for e := range v.EventsOf("default", 0) {
		texts = append(texts, EventPBInView(v, e).GetMessage())
	}
	for _, text := range texts {
		if strings.Contains(text, "volume") || strings.Contains(text, "hosts") {
			t.Errorf("a share is described as a volume: %s", text)
		}
	}
}

func TestDryRunWithUnstoredType(t *testing.T) {
	for _, name := range []string{cairn.MirroredShareType, cairn.LocalShareType, cairn.ReplicatedType} {
		t.Run(name, func(t *testing.T) {
			c, api := newFileServingCluster(t, "btrfs", cairn.ProtocolNFS)
			if name == cairn.MirroredShareType { // The pools have stored it.
				c.mustApply(&fsm.DeleteType{Name: name})
			}
			request := &pb.CreateShareRequest{Name: "team", Size: gib, Type: name, Protocol: "nfs", Mutation: &pb.Mutation{DryRun: true}}
			if got, err := api.Shares().CreateShare(t.Context(), request); err != nil || got.GetShare().GetType() != name {
				t.Errorf("dry run: %v, %v", got, err)
			}
			if c.machine.View().Type(name) != nil {
				t.Error("the dry run has stored the type")
			}
		})
	}
}

func TestRestoreFromRecycleBinNamesNewAddress(t *testing.T) {
	c, api := newFileServingCluster(t, "dir")
	c.mustApply(&fsm.AddAddressRange{Range: cairn.AddressRange{Name: "lan", CIDR: "10.1.0.0/24", First: "10.1.0.1", Last: "10.1.0.9"}})
	c.createAvailableShare(api, &pb.CreateShareRequest{Name: "team", Size: gib, Type: cairn.MirroredShareType})
	if _, err := api.Shares().DeleteShare(t.Context(), &pb.DeleteShareRequest{Share: "team"}); err != nil {
		t.Fatal(err)
	}
	restored, err := api.Shares().RestoreShare(t.Context(), &pb.RestoreShareRequest{Share: "team", Mutation: &pb.Mutation{DryRun: true}})
	c.expectNote(restored, err, "gets a new service address")
	restored, err = api.Shares().RestoreShare(t.Context(), &pb.RestoreShareRequest{Share: "team"})
	c.expectNote(restored, err, "has the new service address 10.1.0.2")
}
