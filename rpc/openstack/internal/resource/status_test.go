package resource

import (
	"testing"
	"testing/synctest"
	"time"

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

func TestDelayedPrimaryIsNoError(t *testing.T) {
	for name, test := range map[string]struct {
		code, task string
		age        time.Duration
		minCopies  int32
		want       string
	}{
		"slow mirror":     {code: "timeout", minCopies: 2, want: "creating"},
		"election":        {code: "unknown", minCopies: 2, want: "creating"},
		"lasting fault":   {code: "timeout", minCopies: 2, age: takeoverGrace, want: "error"},
		"failed task":     {code: "unknown", minCopies: 2, task: "failed", want: "error"},
		"lost data":       {code: "missing", minCopies: 2, want: "error"},
		"not synchronous": {code: "timeout", want: "error"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fault := &pb.Fault{Code: test.code, At: time.Now().Add(-test.age).Format(time.RFC3339)}
				share := &pb.Share{Status: "creating", ManilaStatus: "error", MinCopies: test.minCopies, Fault: fault, Task: &pb.Task{State: test.task}}
				if got := ManilaStatus(share); got != test.want {
					t.Errorf("got %s, want %s", got, test.want)
				}
			})
		})
	}
}
