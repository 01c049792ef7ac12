package server

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// expectNote checks that the notes contain the text, or that there are none if it is empty.
func (c *testCluster) expectNote(response interface{ GetNotes() []string }, err error, text string) {
	c.t.Helper()
	if got := strings.Join(response.GetNotes(), "\n"); err != nil || !strings.Contains(got, text) || text == "" && got != "" {
		c.t.Fatalf("got %q, %v; want %q", got, err, text)
	}
}

func TestSMBNameStaysWithItsFirstShare(t *testing.T) {
	c := newTestCluster(t, 1)
	pool := *c.machine.View().Pool(cairn.MakePoolID(c.nodeByName("n1").id, "data"))
	pool.Protocols = []cairn.Protocol{cairn.ProtocolSMB, cairn.ProtocolWebDAV}
	pool.Capabilities = append([]cairn.Capability{cairn.CapLiveSnapshot}, pool.Capabilities...)
	slices.Sort(pool.Capabilities)
	c.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
	shares, ctx, dryRun := c.adminClient().Shares(), t.Context(), &pb.Mutation{DryRun: true}
	create := func(m *pb.Mutation, name, protocol, note string) {
		t.Helper()
		response, err := shares.CreateShare(ctx, &pb.CreateShareRequest{Mutation: m, Name: name, Size: gib, Protocol: protocol})
		c.expectNote(response, err, note)
		c.reconcileReplicas()
	}
	rename := func(m *pb.Mutation, from, to, note string) {
		t.Helper()
		response, err := shares.UpdateShare(ctx, &pb.UpdateShareRequest{Mutation: m, Share: from, Name: &to})
		c.expectNote(response, err, note)
	}
	create(nil, "oldest", "smb", "")
	create(nil, "docs", "smb", "")
	create(nil, "dOcs", "webdav", "")
	create(dryRun, "Docs", "smb", "leads to share/docs;")
	create(nil, "Docs", "smb", "leads to share/docs;")
	rename(dryRun, "oldest", "DOCS", "leads to share/docs;")
	rename(nil, "oldest", "DOCS", "leads to share/docs;")
	rename(nil, "docs", "docS", "")
	if _, err := shares.DeleteShare(ctx, &pb.DeleteShareRequest{Share: "docS"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	restored, err := shares.RestoreShare(ctx, &pb.RestoreShareRequest{Share: "docS"})
	c.expectNote(restored, err, "leads to share/Docs;")
}

func TestRemovalOfLastStandbyWarns(t *testing.T) {
	c := newTestCluster(t, 3)
	api := c.adminClient()
	if _, err := api.Shares().CreateShare(t.Context(), &pb.CreateShareRequest{Name: "docs", Size: gib, Type: cairn.ReplicatedType, Replicas: 3, Pool: "n1"}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	for _, step := range []struct {
		node     string
		isDryRun bool
		note     string
	}{{"n2", false, ""}, {"n3", true, "no node can take over"}, {"n3", false, "no node can take over"}} {
		response, err := api.Replicas().RemoveReplica(t.Context(), &pb.RemoveReplicaRequest{Mutation: &pb.Mutation{DryRun: step.isDryRun}, Share: "docs", Replica: step.node})
		c.expectNote(response, err, step.note)
	}
}
