package server

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestRevertDeletesOnlyConfirmedSnapshots reverts a share on ZFS past two newer snapshots.
func TestRevertDeletesOnlyConfirmedSnapshots(t *testing.T) {
	c := newTestCluster(t, 1)
	api := c.adminClient()
	node := c.nodeByName("n1").id
	c.mustApply(&fsm.RegisterPools{Node: node, Pools: []cairn.Pool{{
		ID: cairn.MakePoolID(node, "data"), Node: node, Name: "data", Driver: "zfs", Total: 100 * gib, OverSubscriptionPercent: 100,
		Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot},
		Protocols:    []cairn.Protocol{cairn.ProtocolWebDAV},
	}}})
	c.createShare(api, "docs", gib)
	c.createSnapshot(api, "docs", "a")
	second, third := c.createSnapshot(api, "docs", "b").GetId(), c.createSnapshot(api, "docs", "c").GetId()
	if found, err := api.Shares().GetShare(t.Context(), &pb.GetShareRequest{Share: "docs"}); !found.GetShare().GetRevertDeletesSnapshots() {
		t.Errorf("the share does not announce that a revert deletes snapshots (%v)", err)
	}
	for name, tc := range map[string]struct {
		confirmed  []string
		newestOnly bool
		want       error
		wantIDs    string
	}{
		"none":        {want: cairn.ErrPrecondition, wantIDs: second + " " + third},
		"older only":  {confirmed: []string{second}, want: cairn.ErrPrecondition, wantIDs: second + " " + third},
		"newer only":  {confirmed: []string{third}, want: cairn.ErrPrecondition, wantIDs: second + " " + third},
		"both":        {confirmed: []string{third, second}},
		"newest only": {confirmed: []string{second, third}, newestOnly: true, want: cairn.ErrPrecondition},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := api.Shares().RevertShare(t.Context(), &pb.RevertShareRequest{
				Mutation: &pb.Mutation{DryRun: true}, Share: "docs", Snapshot: "a", DeleteSnapshots: tc.confirmed, NewestOnly: tc.newestOnly,
			})
			if _, args := cairn.CauseOf(err); !errors.Is(err, tc.want) || args["ids"] != tc.wantIDs {
				t.Errorf("got %v with %v; want %v with the IDs %q", err, args, tc.want, tc.wantIDs)
			}
		})
	}
}
