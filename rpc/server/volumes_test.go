package server

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestAttachAndDetachVolume checks that only one host can attach a volume at a time, that every
// node derives the same secret, and that readers do not receive it.
func TestAttachAndDetachVolume(t *testing.T) {
	c := newTestCluster(t, 2)
	api := c.adminClient("n1")
	_, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Format: "block"})
	if !errors.Is(err, cairn.ErrNotSupported) || !strings.Contains(err.Error(), "nbd is not enabled") {
		t.Errorf("creating a volume when no node serves a block protocol: %v", err)
	}
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n1").id, "data"))
	pool.Protocols = []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolWebDAV}
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	for _, format := range []string{"files", "block"} { // A share and a volume may have the same name.
		response, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Format: format})
		if err != nil || response.GetShare().GetFormat() != format {
			t.Fatalf("share of format %s: %v, %v", format, response, err)
		}
	}
	c.reconcileReplicas()
	volumes := api.Volumes()
	attach := func(volume, host string) (*pb.Attachment, error) {
		response, err := volumes.AttachVolume(t.Context(), &pb.AttachVolumeRequest{Volume: volume, Host: host})
		return response.GetAttachment(), err
	}
	first, err := attach("db", "web1")
	if err != nil || first.GetLevel() != "rw" {
		t.Fatalf("AttachVolume() = %v, %v", first, err)
	}
	if again, err := attach("volume/db", "web1"); err != nil || again.GetId() != first.GetId() {
		t.Errorf("repeated AttachVolume() = %v, %v; want %s", again, err, first.GetId())
	}
	for what, want := range map[[2]string]error{{"db", "web2"}: cairn.ErrInUse, {"share/db", "web1"}: cairn.ErrInvalid, {"none", "web1"}: cairn.ErrNotFound, {"db", "a/b"}: cairn.ErrInvalid} {
		if _, err := attach(what[0], what[1]); !errors.Is(err, want) {
			t.Errorf("attach %s to %s: %v, want %v", what[0], what[1], err, want)
		}
	}
	secret, stored := c.nodeByName("n2").server.attachmentSecret(cairn.RuleID(first.GetId()))
	if row := c.machine.View().Rule(cairn.RuleID(first.GetId())); !row.Secret.Matches(secret) || !stored.Matches(secret) {
		t.Error("another node derived a different secret")
	}
	for _, role := range []cairn.UserRole{cairn.UserReader, cairn.UserMember} {
		list, err := c.newUserClient(string(role), role, "default", "n2").Volumes().ListAttachments(t.Context(), &pb.ListAttachmentsRequest{Volume: "db"})
		if err != nil || len(list.GetAttachments()) != 1 {
			t.Fatalf("%s lists %v, %v", role, list, err)
		}
		hasSecret := strings.Contains(strings.Join(list.GetAttachments()[0].GetUrls(), " "), secret)
		if hasSecret != (role == cairn.UserMember) {
			t.Errorf("%s receives %q", role, list.GetAttachments()[0].GetUrls())
		}
	}
	if _, err := volumes.DetachVolume(t.Context(), &pb.DetachVolumeRequest{Volume: "db", Host: "web2"}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("detach from a host that is not attached: %v", err)
	}
	if detached, err := volumes.DetachVolume(t.Context(), &pb.DetachVolumeRequest{Volume: "db"}); err != nil || detached.GetHost() != "web1" {
		t.Errorf("DetachVolume() = %v, %v", detached, err)
	}
	c.reconcileReplicas()
	second, err := attach("db", "web1")
	if other, _ := c.nodeByName("n1").server.attachmentSecret(cairn.RuleID(second.GetId())); err != nil || other == secret {
		t.Errorf("a new attachment has the old secret: %v", err)
	}
}

// TestVolumeDefaultsToISCSIAndReportsRateLimits checks that a volume defaults to a protocol that
// the cluster serves, and that iSCSI hosts receive the rate limits which the target cannot enforce.
func TestVolumeDefaultsToISCSIAndReportsRateLimits(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n1").id, "data"))
	serve := func(protocols ...cairn.Protocol) {
		pool.Protocols = protocols
		c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	}
	create := func(name, kind string) (*pb.CreateShareResponse, error) {
		return api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: name, Size: gib, Format: "block", Type: kind})
	}
	serve(cairn.ProtocolISCSI)
	first, err := create("db", "")
	if err != nil || first.GetShare().GetProtocol() != "iscsi" {
		t.Fatalf("creating a volume when nodes serve only iSCSI: %v, %v", first, err)
	}
	serve(cairn.ProtocolISCSI, cairn.ProtocolNBD)
	if again, err := create("db", ""); err != nil || !again.GetExisted() {
		t.Errorf("repeating the request when nodes also serve NBD: %v, %v", again, err)
	}
	if second, err := create("other", ""); err != nil || second.GetShare().GetProtocol() != "nbd" {
		t.Errorf("creating another volume when nodes also serve NBD: %v, %v", second, err)
	}

	serve(cairn.ProtocolISCSI)
	for name, consumer := range map[string]string{"held": "back-end", "told": "front-end"} {
		specs := map[string]string{"total_iops_sec": "500", "total_bytes_sec": "50MiB", "consumer": consumer}
		if _, err := api.Types().CreateType(t.Context(), &pb.CreateTypeRequest{Type: &pb.ShareType{Name: name, Format: "block", Specs: specs}}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := create("held", "held"); !errors.Is(err, cairn.ErrNotSupported) || !strings.Contains(err.Error(), "consumer=front-end") {
		t.Errorf("limits that the target cannot enforce: %v", err)
	}
	if _, err := create("told", "told"); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	if _, err := api.Volumes().AttachVolume(t.Context(), &pb.AttachVolumeRequest{Volume: "told", Host: "web1", Initiator: "iqn.2020-01.org.example:web1"}); err != nil {
		t.Fatal(err)
	}
	list, err := api.Volumes().ListAttachments(t.Context(), &pb.ListAttachmentsRequest{Volume: "told"})
	if want := map[string]string{"total_iops_sec": "500", "total_bytes_sec": "52428800"}; err != nil || !maps.Equal(list.GetAttachments()[0].GetConnection().GetData().GetQosSpecs(), want) {
		t.Errorf("the host receives %v, %v; want %v", list, err, want)
	}
}

func TestCreateUsesPreferredProtocolIfServed(t *testing.T) {
	c := newTestCluster(t, 1)
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n1").id, "data"))
	for _, want := range []cairn.Protocol{cairn.ProtocolNBD, cairn.ProtocolISCSI} {
		pool.Protocols = slices.Sorted(slices.Values(append(slices.Clone(pool.Protocols), want)))
		c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
		request := &pb.CreateShareRequest{Name: string(want), Size: gib, Format: "block", PreferredProtocol: "iscsi"}
		if response, err := c.adminClient("n1").Shares().CreateShare(t.Context(), request); err != nil || response.GetShare().GetProtocol() != string(want) {
			t.Errorf("pool serves %v: got %v, %v; want %s", pool.Protocols, response, err, want)
		}
	}
}

func TestDrainNamesHostThatCannotFollow(t *testing.T) {
	c := newTestCluster(t, 1)
	api, pool := c.adminClient(), *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n1").id, "data"))
	pool.Protocols = []cairn.Protocol{cairn.ProtocolISCSI}
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Format: "block"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	if _, err := api.Volumes().AttachVolume(t.Context(), &pb.AttachVolumeRequest{Volume: "db", Host: "web1", Initiator: "iqn.2020-01.org.example:web1"}); err != nil {
		t.Fatal(err)
	}
	response, err := api.Nodes().DrainNode(t.Context(), &pb.DrainNodeRequest{Node: "n1"})
	if err != nil || !strings.Contains(strings.Join(response.GetStaying(), "\n"), "host web1 cannot follow") {
		t.Errorf("got %v, %v; want the volume to stay for its host", response, err)
	}
}

func TestOlderLeaderGetsNoFieldsThatItWouldIgnore(t *testing.T) {
	c, ctx := newTestCluster(t, 2), t.Context()
	api, old := c.adminClient("n2"), *c.machine.View().NodeByName("n1")
	old.CommandVersion = fsm.VolumeUseVersion - 1
	c.mustApply(&fsm.RegisterNode{Node: old})
	for _, err := range []error{
		errorOf(api.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{ReadOnly: new(false)})),
		errorOf(api.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{AcceptData: true})),
		errorOf(api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Reimage: true})),
		errorOf(api.Shares().ResizeShare(ctx, &pb.ResizeShareRequest{Notify: []string{newID()}})),
		errorOf(api.Annotations().PutDocument(ctx, &pb.PutDocumentRequest{Document: &pb.Document{ReservedFor: new("vm")}})),
	} {
		c.expectError(err, cairn.ErrUpgrade, "leader n1")
	}
}
