package server

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// surveyPool implements Storage.SurveyPool for a pool that contains only orphans.
func (n *testNode) surveyPool(_ context.Context, in *peerv1.SurveyStorageRequest) (*peerv1.SurveyStorageResponse, error) {
	response := &peerv1.SurveyStorageResponse{}
	for _, o := range n.orphans {
		if n.machine.View().Replica(cairn.ReplicaID(o.GetName())) == nil && (in.GetOrphan() == "" || in.GetOrphan() == o.GetName()) {
			response.Objects = append(response.Objects, o)
		}
	}
	if in.GetOrphan() != "" && len(response.GetObjects()) == 0 {
		return nil, cairn.ErrNotFound
	}
	return response, nil
}

// TestAdoptAndDeleteOrphans covers orphans, which are storage objects with no cluster record. An
// orphan can be adopted as a share only once, with its size and snapshots. A second orphan can be
// deleted.
func TestAdoptAndDeleteOrphans(t *testing.T) {
	c := newTestCluster(t, 1)
	api, ctx := c.adminClient(), t.Context()
	lost, junk, at := testID(1), testID(2), time.Date(2026, 12, 22, 16, 5, 1, 0, time.UTC)
	n := c.nodeByName("n1")
	n.orphans = []*peerv1.ForeignObject{
		{Key: lost, Name: lost, Format: "files", Size: 2 * gib, Orphan: &peerv1.Orphan{Epoch: 7, Label: "team/docs", Snapshots: []*peerv1.OrphanSnapshot{
			{Id: testID(11), At: at.UnixNano()}, {Id: testID(12), At: at.UnixNano()}, {Id: "sync-1", Internal: true, At: at.Add(time.Hour).UnixNano()},
		}}},
		{Key: junk, Name: junk, Format: "files", Size: gib, Orphan: &peerv1.Orphan{Epoch: 3, Snapshots: []*peerv1.OrphanSnapshot{{Id: testID(11)}}}},
	}
	listObjects := func() []*pb.PoolObject {
		t.Helper()
		page, err := api.Pools().ListPoolObjects(ctx, &pb.ListPoolObjectsRequest{Pool: "n1/data"})
		if err != nil {
			t.Fatal(err)
		}
		return page.GetObjects()
	}
	first := listObjects()[0].GetOrphan()
	if first.GetFormerShare() != "team/docs" || first.GetSnapshots() != 2 || len(first.GetSnapshotIds()) != 3 || first.GetNewestSnapshotAt() != "2026-12-22T17:05:01Z" {
		t.Errorf("listed as %v", first)
	}
	manage := func(edit func(*pb.ManageShareRequest)) (*pb.Share, error) {
		in := &pb.ManageShareRequest{Mutation: newMutation("t1"), Name: "docs", Node: "n1", Pool: "data", Object: lost}
		edit(in)
		response, err := api.Shares().ManageShare(ctx, in)
		return response.GetShare(), err
	}
	for name, test := range map[string]struct {
		edit func(*pb.ManageShareRequest)
		want error
	}{
		"another size":   {func(in *pb.ManageShareRequest) { in.Size = gib }, cairn.ErrInvalid},
		"another format": {func(in *pb.ManageShareRequest) { in.Format = "block" }, cairn.ErrInvalid},
		"not there":      {func(in *pb.ManageShareRequest) { in.Object = testID(3) }, cairn.ErrNotFound},
	} {
		if _, err := manage(test.edit); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
	}
	adopted, err := manage(func(*pb.ManageShareRequest) {})
	if err != nil || adopted.GetSize() != 2*gib || adopted.GetReplicas()[0].GetId() != lost {
		t.Fatalf("ManageShare() = %v, %v", adopted, err)
	}
	c.reconcileReplicas()
	if again, err := manage(func(*pb.ManageShareRequest) {}); err != nil || again.GetId() != adopted.GetId() {
		t.Errorf("the repeated request: %v, %v", again, err)
	}
	if _, err := manage(func(in *pb.ManageShareRequest) { in.Mutation, in.Name = nil, "other" }); !errors.Is(err, cairn.ErrExists) {
		t.Errorf("a second share of the same object: %v", err)
	}
	snapshots, err := api.Snapshots().ListSnapshots(ctx, &pb.ListSnapshotsRequest{Share: "docs"})
	var names []string
	for _, s := range snapshots.GetSnapshots() {
		names = append(names, s.GetName())
	}
	if want := []string{"found-2026-12-22-160501", "found-2026-12-22-160501-2"}; err != nil || !slices.Equal(names, want) {
		t.Errorf("snapshots %v, %v, want %v", names, err, want)
	}

	if rest := listObjects(); len(rest) != 1 || rest[0].GetOrphan().GetCopyOf() != "default/docs" {
		t.Errorf("remaining orphans = %v, want one replica of docs", rest)
	}
	remove := func(m *pb.Mutation, id string) (*pb.DeletePoolObjectResponse, error) {
		return api.Pools().DeletePoolObject(ctx, &pb.DeletePoolObjectRequest{Mutation: m, Pool: "n1/data", Object: id})
	}
	if _, err := remove(nil, lost); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("the object of a share was deleted as an orphan: %v", err)
	}
	if _, err := remove(nil, "x"); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("deleting an unmanaged object: %v", err)
	}
	if response, err := remove(&pb.Mutation{DryRun: true}, junk); err != nil || response.GetObject().GetSize() != gib || len(listObjects()) != 1 {
		t.Errorf("dry run: %v, %v", response, err)
	}
	deleted, err := remove(newMutation("t2"), junk)
	if again, retry := remove(newMutation("t2"), junk); err != nil || retry != nil || again.GetId() != deleted.GetId() {
		t.Errorf("deleted: %v, %v; repeated: %v, %v", deleted, err, again, retry)
	}
	if row := c.machine.View().Replica(cairn.ReplicaID(junk)); row == nil || row.Want.Presence != cairn.Absent || row.Epoch != 4 {
		t.Errorf("got replica %+v, want it absent at epoch 4", row)
	}
}
