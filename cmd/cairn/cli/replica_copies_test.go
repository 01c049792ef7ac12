package cli

import (
	"strings"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestReplacedMirrorIsNotCounted(t *testing.T) {
	got := describeCopies(true, []*pb.Replica{{State: "active"}, {State: "in_sync"}, {State: "out_of_sync", Status: "deleting"}}, 2)
	if !strings.HasPrefix(got, "2 of 2 replicas") {
		t.Errorf("got %q, want 2 of 2 replicas", got)
	}
}
