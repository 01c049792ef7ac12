package resource

import (
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestNodeThatIsDownIsNoError(t *testing.T) {
	down := &pb.Fault{Code: "node_down"}
	for want, share := range map[string]*pb.Share{
		"creating":  {Status: "creating", ManilaStatus: "error", Fault: down},
		"available": {Status: "available", ManilaStatus: "error", Fault: down, Task: &pb.Task{Kind: "extend", State: "succeeded"}},
		"extending": {Status: "available", ManilaStatus: "extending_error", Fault: down, Task: &pb.Task{Kind: "extend", State: "running"}},
		"deleting":  {Status: "deleting", ManilaStatus: "error_deleting", Fault: down},
		"restoring": {Status: "restoring", ManilaStatus: "error", Fault: down},
		"error":     {Status: "available", ManilaStatus: "error", Fault: &pb.Fault{Code: "missing"}},
	} {
		if got := ManilaStatus(share); got != want {
			t.Errorf("%v: got %s, want %s", share, got, want)
		}
	}
}
