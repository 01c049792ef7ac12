package server

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestRestartWaitsForTaskThatPreventsHandover(t *testing.T) {
	c := newPairCluster(t)
	api := c.adminClient()
	share := c.createInSync(api, "db", cairn.PairType)
	primary := c.machine.View().Replica(share.Active).Node
	if got := findLockedShare(c.machine.View(), primary); got != "" {
		t.Fatalf("an idle volume delays the restart: %s", got)
	}
	if _, err := api.Shares().ResizeShare(t.Context(), &pb.ResizeShareRequest{Share: string(share.ID), Size: 2 * gib}); err != nil {
		t.Fatal(err)
	}
	for n := range c.machine.View().Nodes() {
		if got := findLockedShare(c.machine.View(), n.ID); strings.Contains(got, "volume/db") != (n.ID == primary) {
			t.Errorf("node %s: got %q, want the volume only on its primary's node", n.Name, got)
		}
	}
}
