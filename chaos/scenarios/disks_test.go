package scenarios

import (
	"slices"
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestPartialSnapshotIsExpectedOnlyWhileStandbyAwaitsOperator(t *testing.T) {
	const waits = "has no snapshot in common with the active replica, but has diverged snapshot s0"
	for name, test := range map[string]struct {
		fault, object string
		isExpected    bool
	}{
		"standby waits":      {waits, "r1/work/s1", true},
		"no fault":           {"", "r1/work/s1", false},
		"another fault":      {"no space left on device", "r1/work/s1", false},
		"deleted snapshot":   {waits, "r1/work/s2", false},
		"of another replica": {waits, "r2/work/s1", false},
	} {
		t.Run(name, func(t *testing.T) {
			standby := &cairnv1.Replica{Id: "r1", Node: "n1", State: "out_of_sync", Fault: &cairnv1.Fault{Message: test.fault}}
			shares := []*cairnv1.Share{{Id: "docs", Replicas: []*cairnv1.Replica{standby}}}
			snapshots := []*cairnv1.Snapshot{{Id: "s1", Share: "docs"}}
			got := (&run{}).expectedPoolObjects(shares, snapshots, map[string][]string{"n1": {"r1", test.object}})["n1"]
			if slices.Contains(got, test.object) != test.isExpected {
				t.Errorf("expected objects = %q; want %s among them: %t", got, test.object, test.isExpected)
			}
		})
	}
}
