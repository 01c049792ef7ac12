package server

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestUnplacedShareLifecycle(t *testing.T) {
	c, ctx := newTestCluster(t, 1), t.Context()
	mia, eve := c.newUserClient("mia", cairn.UserMember, "a"), c.newUserClient("eve", cairn.UserMember, "z")
	expectListed := func(api *client.Client, unplaced bool, want int) {
		t.Helper()
		if list, err := api.Shares().ListShares(ctx, &pb.ListSharesRequest{Unplaced: unplaced}); err != nil || len(list.GetShares()) != want {
			t.Errorf("list: %v (%v), want %d shares", list, err, want)
		}
	}
	create := &pb.CreateShareRequest{Name: "huge", Type: cairn.DefaultType, Size: cairn.MaxSize}
	c.expectError(errorOf(mia.Shares().CreateShare(ctx, create)), cairn.ErrCapacity, "no pool fits")
	record := &pb.RecordUnplacedShareRequest{Mutation: &pb.Mutation{DryRun: true}, Project: "a", Attributes: create, Reason: "full"}
	c.expectError(errorOf(eve.Shares().RecordUnplacedShare(ctx, record)), cairn.ErrDenied, "")
	c.expectError(errorOf(mia.Shares().RecordUnplacedShare(ctx, record)), nil, "")
	expectListed(mia, true, 0)

	record.Mutation = newMutation("record")
	c.expectError(errorOf(mia.Shares().RecordUnplacedShare(ctx, record)), nil, "")
	retried, err := mia.Shares().RecordUnplacedShare(ctx, record)
	c.expectError(err, nil, "")
	id := retried.GetShare().GetId()
	expectListed(mia, true, 1)
	expectListed(mia, false, 0)
	expectListed(eve, true, 0)
	get, remove := &pb.GetShareRequest{Share: id, Unplaced: true}, &pb.DeleteShareRequest{Mutation: newMutation("delete"), Share: id}
	expectChanges := func(api *client.Client, want error) {
		t.Helper()
		c.expectError(errorOf(api.Shares().UpdateShare(ctx, &pb.UpdateShareRequest{Share: id, Description: new("text")})), want, "")
		c.expectError(errorOf(api.Annotations().Annotate(ctx, &pb.AnnotateRequest{Id: id, Set: map[string]string{"k": "v"}})), want, "")
		c.expectError(errorOf(api.Shares().DeleteShare(ctx, remove)), want, "")
	}
	c.expectError(errorOf(eve.Shares().GetShare(ctx, get)), cairn.ErrNotFound, "")
	c.expectError(errorOf(mia.Shares().GetShare(ctx, &pb.GetShareRequest{Share: id})), cairn.ErrNotFound, "")
	expectChanges(eve, cairn.ErrNotFound)

	node := *c.machine.View().NodeByName("n1")
	node.CommandVersion = fsm.UnplacedVersion - 1
	c.mustApply(&fsm.RegisterNode{Node: node})
	c.expectError(errorOf(mia.Shares().GetShare(ctx, get)), nil, "")
	c.expectError(errorOf(mia.Shares().RecordUnplacedShare(ctx, record)), cairn.ErrUpgrade, "n1")
	expectChanges(mia, cairn.ErrUpgrade)

	node.CommandVersion = fsm.CurrentVersion
	c.mustApply(&fsm.RegisterNode{Node: node})
	expectChanges(mia, nil)
	deleted, err := mia.Shares().DeleteShare(ctx, remove) // a retry
	c.expectError(err, nil, "")
	c.expectError(errorOf(mia.WaitFor(ctx, remove, deleted, nil)), nil, "")
	expectListed(mia, true, 0)
}
