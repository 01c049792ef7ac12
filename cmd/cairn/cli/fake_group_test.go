package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newTestShareGroup returns the test group "shop", whose members are the share "docs" and the
// volume "db".
func newTestShareGroup() *pb.Group {
	return &pb.Group{
		Id: "01990000-0000-7000-8000-000000000010", Project: "default", Name: "shop", Description: "web shop", Metadata: map[string]string{"owner": "ann"},
		CreatedAt: timestampAgo(3 * time.Hour),
		Members:   []*pb.GroupMember{{Share: docsID, Name: "share/docs", Status: "available"}, {Share: dbID, Name: "volume/db", Status: "extending"}},
	}
}

func (srv *fakeServer) findGroup(name string) (*pb.Group, error) {
	return findByNameOrID([]*pb.Group{newTestShareGroup()}, "group", name, (*pb.Group).GetName)
}

func (srv *fakeServer) CreateGroup(_ context.Context, in *pb.CreateGroupRequest) (*pb.CreateGroupResponse, error) {
	group := &pb.Group{Name: in.GetName(), Project: "default", CreatedAt: timestampAgo(0)}
	for _, name := range in.GetMembers() {
		group.Members = append(group.Members, &pb.GroupMember{Name: name, Status: "available"})
	}
	return &pb.CreateGroupResponse{Group: group}, nil
}

func (srv *fakeServer) GetGroup(_ context.Context, in *pb.GetGroupRequest) (*pb.GetGroupResponse, error) {
	group, err := srv.findGroup(in.GetGroup())
	return &pb.GetGroupResponse{Group: group}, err
}

func (srv *fakeServer) ListGroups(_ context.Context, in *pb.ListGroupsRequest) (*pb.ListGroupsResponse, error) {
	if in.GetProject() == "empty" {
		return &pb.ListGroupsResponse{}, nil
	}
	return &pb.ListGroupsResponse{Groups: []*pb.Group{newTestShareGroup()}}, nil
}

func (srv *fakeServer) UpdateGroup(_ context.Context, in *pb.UpdateGroupRequest) (*pb.UpdateGroupResponse, error) {
	group, err := srv.findGroup(in.GetGroup())
	if err != nil {
		return nil, err
	}
	for _, name := range in.GetAdd() {
		group.Members = append(group.Members, &pb.GroupMember{Name: name, Status: "available"})
	}
	group.Members = slices.DeleteFunc(group.Members, func(m *pb.GroupMember) bool { return slices.Contains(in.GetRemove(), m.GetName()) })
	return &pb.UpdateGroupResponse{Group: group}, nil
}

// DeleteGroup deletes the member "docs" if the request includes members. The member "db" counts as
// already deleted.
func (srv *fakeServer) DeleteGroup(_ context.Context, in *pb.DeleteGroupRequest) (*pb.DeleteGroupResponse, error) {
	group, err := srv.findGroup(in.GetGroup())
	switch {
	case err != nil:
		return nil, err
	case !in.GetMembers():
		return nil, errs.ToStatus(fmt.Errorf("group/shop: has 2 members: %w", cairn.ErrInUse))
	}
	if !in.GetMutation().GetDryRun() {
		if _, err := srv.DeleteShare(context.Background(), &pb.DeleteShareRequest{Share: "docs"}); err != nil {
			return nil, err
		}
	}
	return &pb.DeleteGroupResponse{Id: group.GetId(), Members: []string{docsID}}, nil
}

// newTestGroupSnapshot returns a test group snapshot named "before", in the available state.
func newTestGroupSnapshot() *pb.GroupSnapshot {
	return &pb.GroupSnapshot{
		Id: "01990000-0000-7000-8000-000000000011", GroupName: "shop", Project: "default", Name: "before", Status: "available", HeldUs: 12345, CreatedAt: timestampAgo(90 * time.Minute),
		Members: []*pb.GroupSnapshotMember{{Snapshot: beforeID, Name: "share/docs", Status: "available"}, {Name: "volume/db", Status: "available"}},
	}
}

// newFailedGroupSnapshot returns the group snapshot "late", which timed out.
func newFailedGroupSnapshot() *pb.GroupSnapshot {
	return &pb.GroupSnapshot{
		Id: "01990000-0000-7000-8000-000000000012", GroupName: "shop", Name: "late", Status: "error", CreatedAt: timestampAgo(time.Minute),
		Fault: &pb.Fault{Code: "timeout", Message: "node n2: is not done within 500ms"},
	}
}

func (srv *fakeServer) findGroupSnapshot(group, name string) (*pb.GroupSnapshot, error) {
	if _, err := srv.findGroup(cmp.Or(group, "shop")); err != nil {
		return nil, err
	}
	return findByNameOrID([]*pb.GroupSnapshot{newTestGroupSnapshot(), newFailedGroupSnapshot()}, "snapshot", name, (*pb.GroupSnapshot).GetId)
}

func (srv *fakeServer) CreateGroupSnapshot(_ context.Context, in *pb.CreateGroupSnapshotRequest) (*pb.CreateGroupSnapshotResponse, error) {
	snap, err := srv.findGroupSnapshot(in.GetGroup(), in.GetName())
	if err != nil {
		snap, err = newTestGroupSnapshot(), nil
		snap.Name = in.GetName()
	}
	snap.Status, snap.Fault = "creating", nil
	return &pb.CreateGroupSnapshotResponse{Snapshot: snap}, err
}

func (srv *fakeServer) GetGroupSnapshot(_ context.Context, in *pb.GetGroupSnapshotRequest) (*pb.GetGroupSnapshotResponse, error) {
	snap, err := srv.findGroupSnapshot(in.GetGroup(), in.GetSnapshot())
	return &pb.GetGroupSnapshotResponse{Snapshot: snap}, err
}

func (srv *fakeServer) ListGroupSnapshots(_ context.Context, in *pb.ListGroupSnapshotsRequest) (*pb.ListGroupSnapshotsResponse, error) {
	if in.GetProject() == "empty" {
		return &pb.ListGroupSnapshotsResponse{}, nil
	}
	return &pb.ListGroupSnapshotsResponse{Snapshots: []*pb.GroupSnapshot{newTestGroupSnapshot(), newFailedGroupSnapshot()}}, nil
}

func (srv *fakeServer) DeleteGroupSnapshot(_ context.Context, in *pb.DeleteGroupSnapshotRequest) (*pb.DeleteGroupSnapshotResponse, error) {
	snap, err := srv.findGroupSnapshot(in.GetGroup(), in.GetSnapshot())
	// Return an ID that no snapshot has, so that the client sees the member's snapshot as already
	// deleted.
	return &pb.DeleteGroupSnapshotResponse{Id: snap.GetId(), Snapshots: []string{mediaID}}, err
}

// RevertGroup reverts only the member "docs".
func (srv *fakeServer) RevertGroup(ctx context.Context, in *pb.RevertGroupRequest) (*pb.RevertGroupResponse, error) {
	if _, err := srv.findGroupSnapshot(in.GetGroup(), in.GetSnapshot()); err != nil {
		return nil, err
	}
	_, err := srv.RevertShare(ctx, &pb.RevertShareRequest{Mutation: in.GetMutation(), Share: "docs"})
	group := newTestShareGroup()
	group.Members = group.Members[:1]
	return &pb.RevertGroupResponse{Group: group}, err
}

// PromoteGroup promotes the member "docs". The member "db" counts as already active on the target
// node.
func (srv *fakeServer) PromoteGroup(_ context.Context, in *pb.PromoteGroupRequest) (*pb.PromoteGroupResponse, error) {
	return withLock(srv, func() (*pb.PromoteGroupResponse, error) {
		group, err := srv.findGroup(in.GetGroup())
		if err != nil {
			return nil, err
		}
		_, err = srv.startTask("docs", in.GetMutation().GetDryRun(), &pb.Task{Kind: "promote"}, func(row *pb.Share) { row.Task.State = "succeeded" })
		return &pb.PromoteGroupResponse{Group: group, Members: []string{docsID}, Event: srv.lastEventSeq()}, err
	})
}
