package fsm

import (
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// checkInstancesOnMatchesRows compares the rows that InstancesOn rebuilds with the stored ones.
func checkInstancesOnMatchesRows(t rapid.TB, v *View) {
	t.Helper()
	for r := range scanRows(v.replicas, "") {
		got, want := slices.Collect(v.InstancesOn(r.ID)), slices.Collect(scanIndex(v.instances, instancesByReplica, string(r.ID)+"\x00"))
		if !reflect.DeepEqual(got, want) {
			t.Errorf("replica %s: InstancesOn differs from the stored rows", r.ID)
		}
	}
}

// TestPlainInstanceCoversAllFields fails if SnapshotInstance gains a field, which InstancesOn would
// otherwise drop from plain rows.
func TestPlainInstanceCoversAllFields(t *testing.T) {
	var got []string
	for field := range reflect.TypeFor[cairn.SnapshotInstance]().Fields() {
		got = append(got, field.Name)
	}
	if want := []string{"Snapshot", "Replica", "Want", "Have", "Fault", "Locations"}; !slices.Equal(got, want) {
		t.Errorf("SnapshotInstance has the fields %v, but replicaIndexKeyUnlessPlain knows %v", got, want)
	}
}
