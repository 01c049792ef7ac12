package server

import (
	"bytes"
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

func errorOf[T any](_ T, err error) error { return err }

func TestPublicShareRevealsOnlyItsRecord(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, eve := c.newUserClient("mia", cairn.UserMember, "m"), c.newUserClient("eve", cairn.UserMember, "e")
	share, private := c.createShare(mia, "docs", gib), c.createShare(mia, "private", gib)
	id, snapshot := share.GetId(), c.createSnapshot(mia, "docs", "monday").GetId()
	rule, err := mia.Access().AllowAccess(ctx, &pb.AllowAccessRequest{Target: &pb.AccessTarget{Share: id}, Kind: "ip", Who: "10.0.0.7", Level: "rw"})
	if err != nil {
		t.Fatal(err)
	}
	c.createShare(eve, "own", gib)
	publish := &pb.UpdateShareRequest{Share: id, Public: new(true)}
	for _, err := range []error{
		errorOf(mia.Shares().UpdateShare(ctx, publish)), errorOf(mia.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "x", Size: gib, Public: true})),
	} {
		if !errors.Is(err, cairn.ErrDenied) {
			t.Errorf("a member publishes a share: %v", err)
		}
	}
	if err := errors.Join(errorOf(c.adminClient().Shares().UpdateShare(ctx, publish)),
		errorOf(c.adminClient().Shares().CreateShare(ctx, &pb.CreateShareRequest{Project: "a", Name: "first", Size: gib, Public: true})),
		errorOf(eve.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id, Public: true}))); err != nil {
		t.Fatal(err)
	}
	for name, err := range map[string]error{
		"without the flag": errorOf(eve.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id, Deleted: true})),
		"private share":    errorOf(eve.Shares().GetShare(ctx, &pb.GetShareRequest{Share: private.GetId(), Public: true})),
		"update":           errorOf(eve.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: id, DisplayName: new("mine")})),
		"clone":            errorOf(eve.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "copy", SourceShare: id})),
		"annotate":         errorOf(eve.Annotations().Annotate(ctx, &pb.AnnotateRequest{Id: id})),
		"document":         errorOf(eve.Annotations().PutDocument(ctx, &pb.PutDocumentRequest{Document: &pb.Document{Kind: "note", Owner: id}})),
		"documents":        errorOf(eve.Annotations().ListDocuments(ctx, &pb.ListDocumentsRequest{Kind: "note", Owner: id})),
		"snapshot":         errorOf(eve.Snapshots().UpdateSnapshot(ctx, &pb.UpdateSnapshotRequest{Snapshot: snapshot})),
		"replica":          errorOf(eve.Replicas().GetReplica(ctx, &pb.GetReplicaRequest{Replica: share.GetReplicas()[0].GetId()})),
		"rule":             errorOf(eve.Access().GetAccess(ctx, &pb.GetAccessRequest{Rule: rule.GetRule().GetId()})),
		"rule metadata":    errorOf(eve.Access().UpdateAccess(ctx, &pb.UpdateAccessRequest{Rule: rule.GetRule().GetId()})),
	} {
		if !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("%s: %v", name, err)
		}
	}
	expectList := func(public bool, want ...string) {
		t.Helper()
		var names []string
		for request := (&pb.ListSharesRequest{Public: public, PageSize: 1}); len(names) == 0 || request.GetPageToken() != ""; {
			page, err := eve.Shares().ListShares(ctx, request)
			if err != nil {
				t.Fatal(err)
			}
			names, request.PageToken = append(names, page.GetShares()[0].GetName()), page.GetNextPageToken()
		}
		if !slices.Equal(names, want) {
			t.Errorf("public=%v lists %v, want %v", public, names, want)
		}
	}
	expectList(false, "own")
	expectList(true, "first", "own", "docs")
	if _, err := mia.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: id, Public: new(false)}); err != nil {
		t.Fatal(err)
	}
	expectList(true, "first", "own")
}

func TestDocumentSecretIsSealedAndReturnedOnlyToWriters(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, put := c.newUserClient("mia", cairn.UserMember, "a"), &pb.PutDocumentRequest{
		Mutation: newMutation("put"), Document: &pb.Document{Kind: "note", Project: "a", Data: "text", Secret: "hunter2"},
	}
	first, err := mia.Annotations().PutDocument(ctx, put)
	if err != nil {
		t.Fatal(err)
	}
	id := first.GetDocument().GetId()
	if again, err := mia.Annotations().PutDocument(ctx, put); err != nil || again.GetDocument().GetId() != id || again.GetDocument().GetCreator() != "mia" {
		t.Errorf("retry: %v, %v", again, err)
	}
	for name, test := range map[string]struct {
		api    *client.Client
		secret string
		err    error
	}{
		"member":          {mia, "hunter2", nil},
		"administrator":   {c.adminClient(), "hunter2", nil},
		"reader":          {c.newUserClient("bob", cairn.UserReader, "a"), "", nil},
		"cluster reader":  {c.newUserClient("all", cairn.UserReader, ""), "", nil},
		"another project": {c.newUserClient("eve", cairn.UserMember, "b"), "", cairn.ErrNotFound},
	} {
		got, err := test.api.Annotations().GetDocument(ctx, &pb.GetDocumentRequest{Kind: "note", Id: id})
		if !errors.Is(err, test.err) || got.GetDocument().GetSecret() != test.secret {
			t.Errorf("%s: %v, %v", name, got, err)
		}
	}
	var state bytes.Buffer
	if _, err := c.machine.Snapshot().WriteTo(&state); err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if strings.Contains(state.String()+fmt.Sprint(c.audited), "hunter2") {
		t.Error("the state or the audit log has the secret")
	}
}

func TestOnlyAdministratorsWriteClusterDocuments(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	operator, admin := c.newUserClient("op", cairn.UserOperator, "").Annotations(), c.adminClient().Annotations()
	for i, project := range []string{"b", "", "a", "a"} {
		if _, err := admin.PutDocument(ctx, &pb.PutDocumentRequest{Document: &pb.Document{Kind: "note", Id: testID(i), Project: project}}); err != nil {
			t.Fatal(err)
		}
	}
	for name, err := range map[string]error{
		"create":  errorOf(operator.PutDocument(ctx, &pb.PutDocumentRequest{Document: &pb.Document{Kind: "note"}})),
		"with ID": errorOf(operator.PutDocument(ctx, &pb.PutDocumentRequest{Document: &pb.Document{Kind: "note", Id: testID(9), Project: "a"}})),
		"replace": errorOf(operator.PutDocument(ctx, &pb.PutDocumentRequest{Document: &pb.Document{Kind: "note", Id: testID(1), Project: "a", Version: 1}})),
		"delete":  errorOf(operator.DeleteDocument(ctx, &pb.DeleteDocumentRequest{Kind: "note", Id: testID(1)})),
	} {
		if !errors.Is(err, cairn.ErrDenied) {
			t.Errorf("%s: %v", name, err)
		}
	}
	request := &pb.ListDocumentsRequest{Kind: "note", Project: allProjects, PageSize: 1}
	for _, want := range []int{1, 2, 3, 0} {
		page, err := operator.ListDocuments(ctx, request)
		if err != nil || len(page.GetDocuments()) != 1 || page.GetDocuments()[0].GetId() != testID(want) {
			t.Fatalf("page with document %d: %v, %v", want, page, err)
		}
		request.PageToken = page.GetNextPageToken()
	}
}

func TestCreatorIsRecordedFromVersion8(t *testing.T) {
	for version, want := range map[uint32]string{7: "", 8: "mia"} {
		c, ctx := newTestClusterAtVersion(t, 1, version), t.Context()
		mia := c.newUserClient("mia", cairn.UserMember, "a")
		share, snapshot := c.createShare(mia, "docs", gib), c.createSnapshot(mia, "docs", "monday")
		group, err := mia.Groups().CreateGroup(ctx, &pb.CreateGroupRequest{Name: "shop"})
		if err != nil || share.GetCreator() != want || snapshot.GetCreator() != want || group.GetGroup().GetCreator() != want {
			t.Errorf("version %d: %v, %v, %v, %v", version, share, snapshot, group, err)
		}
	}
}

func TestTransferChangesCreatorAndEndsPublication(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	admin, eve := c.adminClient(), c.newUserClient("eve", cairn.UserMember, "b")
	if _, err := admin.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "docs", Size: gib, Public: true, DisplayName: new("")}); err != nil {
		t.Fatal(err)
	}
	c.reconcileReplicas()
	snapshot := c.createSnapshot(admin, "docs", "monday")
	offer, err := admin.Shares().OfferShare(ctx, &pb.OfferShareRequest{Share: "docs"})
	if err != nil {
		t.Fatal(err)
	}
	got, err := eve.Shares().AcceptShare(ctx, &pb.AcceptShareRequest{Key: offer.GetKey()})
	if s := got.GetShare(); err != nil || s.GetCreator() != "eve" || s.GetPublic() || s.DisplayName == nil {
		t.Errorf("%v, %v", got, err)
	}
	if creator := c.machine.View().Snapshot(cairn.SnapshotID(snapshot.GetId())).Creator; creator != "eve" {
		t.Errorf("the snapshot's creator is %q", creator)
	}
}

func TestExclusiveRuleKeepsLevelAndMetadata(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	api := c.adminClient()
	share := c.createShare(api, "docs", gib)
	request := &pb.AllowAccessRequest{
		Mutation: newMutation("allow"), Target: &pb.AccessTarget{Share: "docs"}, Kind: "ip", Who: "10.0.0.7", Level: "ro", Exclusive: true, Metadata: map[string]string{"k": "v"},
	}
	first, err := api.Access().AllowAccess(ctx, request)
	if err = errors.Join(err, errorOf(api.Access().AllowAccess(ctx, request))); err != nil {
		t.Fatal(err)
	}
	request.Mutation, request.Who, request.Level = nil, "10.0.0.7/32", "rw"
	if _, err := api.Access().AllowAccess(ctx, request); !errors.Is(err, cairn.ErrExists) {
		t.Errorf("second rule: %v", err)
	}
	got, err := api.Access().GetAccess(ctx, &pb.GetAccessRequest{Rule: first.GetRule().GetId()})
	if err != nil || got.GetRule().GetLevel() != "ro" || got.GetRule().GetMetadata()["k"] != "v" || got.GetTarget().GetShare() != share.GetId() {
		t.Errorf("%v, %v", got, err)
	}
	for _, want := range []string{"syncing", "active"} {
		got, err := api.Replicas().GetReplica(ctx, &pb.GetReplicaRequest{Replica: share.GetReplicas()[0].GetId()})
		if s := got.GetShare(); err != nil || s.GetAccessState() != want || s.GetZone() != "z1" || got.GetReplica().GetStatus() != "available" || !isID(s.GetLocations()[0].GetId()) {
			t.Errorf("want access %s: %v, %v", want, got, err)
		}
		c.reconcileReplicas()
	}
}

func TestManagedShareGetsTheRequestedID(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	manage := func(name, id string) (*pb.ManageShareResponse, error) {
		return c.adminClient().Shares().ManageShare(ctx, &pb.ManageShareRequest{Node: "n1", Pool: "data", Object: name, Name: name, Size: gib, Id: id})
	}
	const id = "6F9619FF-8B86-4011-B42D-00C04FC964FF"
	if got, err := manage("a", id); err != nil || got.GetShare().GetId() != strings.ToLower(id) {
		t.Fatalf("%v, %v", got, err)
	}
	for name, test := range map[string]struct{ err, want error }{
		"taken ID":              {errorOf(manage("b", id)), cairn.ErrExists},
		"same share, other ID":  {errorOf(manage("a", testID(7))), cairn.ErrExists},
		"ID that is not a UUID": {errorOf(manage("b", "b")), cairn.ErrInvalid},
	} {
		if !errors.Is(test.err, test.want) {
			t.Errorf("%s: %v", name, test.err)
		}
	}
}

func TestDeletedShareIsFoundOnlyOnRequestByItsProject(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, eve := c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("eve", cairn.UserMember, "b")
	id := c.createShare(mia, "docs", gib).GetId()
	if err := errors.Join(errorOf(c.adminClient().Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: id, Public: new(true)})),
		errorOf(mia.Shares().DeleteShare(ctx, &pb.DeleteShareRequest{Share: id}))); err != nil {
		t.Fatal(err)
	}
	r := c.machine.View().Replica(c.machine.View().Share(cairn.ShareID(id)).Active)
	c.mustApply(&fsm.ReportReplica{Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: cairn.Present, Size: gib}})
	for name, test := range map[string]struct{ err, want error }{
		"with the flag":    {errorOf(mia.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id, Deleted: true})), nil},
		"annotate":         {errorOf(mia.Annotations().Annotate(ctx, &pb.AnnotateRequest{Id: id, Set: map[string]string{"k": "v"}})), nil},
		"without the flag": {errorOf(mia.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id, Public: true})), cairn.ErrNotFound},
		"another project":  {errorOf(eve.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id, Public: true, Deleted: true})), cairn.ErrNotFound},
	} {
		if !errors.Is(test.err, test.want) {
			t.Errorf("%s: %v, want %v", name, test.err, test.want)
		}
	}
}
