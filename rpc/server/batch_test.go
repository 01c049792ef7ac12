package server

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func newBatchRequest(n int, mutation *pb.Mutation) *pb.CreateSharesRequest {
	req := &pb.CreateSharesRequest{Mutation: mutation}
	for i := range n {
		req.Shares = append(req.Shares, &pb.CreateShareRequest{Name: fmt.Sprint("home-", i), Size: gib})
	}
	return req
}

func TestBatchSpreadsSharesAndIsIdempotent(t *testing.T) {
	c := newTestCluster(t, 3)
	api := c.adminClient("n2")
	old := c.createShare(api, "home-4", gib)
	create := func(mutation *pb.Mutation, changes bool) (ids []string) {
		t.Helper()
		before := c.machine.View().Digest()
		response, err := api.Shares().CreateShares(t.Context(), newBatchRequest(9, mutation))
		if err != nil || changes == (c.machine.View().Digest() == before) {
			t.Fatalf("%v: error %v; want state changed = %v", mutation, err, changes)
		}
		nodes := map[string]int{}
		for i, one := range response.GetShares() {
			if one.GetShare().GetName() != fmt.Sprint("home-", i) || changes && one.GetExisted() != (i == 4) {
				t.Errorf("share %d is %v", i, one)
			}
			ids = append(ids, one.GetShare().GetId())
			nodes[one.GetShare().GetReplicas()[0].GetNode()]++
		}
		if fmt.Sprint(nodes) != "map[n1:3 n2:3 n3:3]" || ids[4] != old.GetId() {
			t.Errorf("%v: placed as %v, with the identifiers %v", mutation, nodes, ids)
		}
		return ids
	}
	create(&pb.Mutation{DryRun: true}, false)
	first := create(newMutation("t1"), true)
	c.mustApply(&fsm.UpdateShare{ID: cairn.ShareID(first[1]), SetMetadata: map[string]string{"differs": "now"}})
	if again := create(newMutation("t1"), false); !slices.Equal(again, first) {
		t.Errorf("the retry returned %v, want %v", again, first)
	}
	if _, err := api.Shares().CreateShares(t.Context(), newBatchRequest(1, newMutation("t1"))); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("another batch with the same token: %v", err)
	}
}

func TestBatchIsRejectedAtomically(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.newUserClient("ann", cairn.UserMember, "web")
	quota := c.machine.View().Quota("web")
	quota.Limits.Shares = 3
	c.mustApply(&fsm.SetQuota{Quota: quota})
	type request = pb.CreateSharesRequest
	for name, test := range map[string]struct {
		shares int
		edit   func(*request)
		err    error
		text   string
	}{
		"empty":               {0, nil, cairn.ErrInvalid, "batch of 0"},
		"too many":            {fsm.MaxBatch + 1, nil, cairn.ErrInvalid, "want 1 to 250"},
		"too large":           {1, func(r *request) { r.Shares[0].Description = strings.Repeat("x", maxBatchBytes) }, cairn.ErrInvalid, "fewer shares"},
		"quota":               {4, nil, cairn.ErrQuota, "shares[3]"},
		"bad name":            {3, func(r *request) { r.Shares[2].Name = "a/b" }, cairn.ErrInvalid, "shares[2]"},
		"one name, two sizes": {2, func(r *request) { r.Shares[1].Name, r.Shares[1].Size = "home-0", 2*gib }, cairn.ErrExists, "shares[1]"},
		"dry run on one item": {2, func(r *request) { r.Shares[1].Mutation = &pb.Mutation{DryRun: true} }, cairn.ErrInvalid, "whole batch"},
		"another project":     {2, func(r *request) { r.Project = "shop" }, cairn.ErrDenied, "shop"},
		"service address":     {2, func(r *request) { r.Shares[1].ServiceAddress = "10.0.0.9/24" }, cairn.ErrDenied, "shares[1]"},
	} {
		t.Run(name, func(t *testing.T) {
			req, before := newBatchRequest(test.shares, nil), c.machine.View().Digest()
			if test.edit != nil {
				test.edit(req)
			}
			if _, err := api.Shares().CreateShares(t.Context(), req); !errors.Is(err, test.err) || !strings.Contains(err.Error(), test.text) {
				t.Errorf("got %v, want %v with %q", err, test.err, test.text)
			}
			if c.machine.View().Digest() != before {
				t.Error("the state has changed")
			}
		})
	}
}
