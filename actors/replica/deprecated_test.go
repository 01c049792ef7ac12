package replica

import (
	"reflect"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Each case sets a single field, so that two swapped booleans cannot hide each other.
func TestDeprecatedHaveTypeConvertsEveryField(t *testing.T) {
	object, exports := &drivers.Object{ID: "r"}, []drivers.ExportSpec{{Size: 1}}
	info, inUse := drivers.Info{Thick: true}, map[cairn.SnapshotID]bool{"p": true}
	tests := map[string]struct {
		have Have
		want observation
	}{
		"Object":    {Have{Object: object}, observation{Object: object}},
		"Served":    {Have{Served: exports}, observation{Exports: exports}},
		"Info":      {Have{Info: info}, observation{Info: info}},
		"Seals":     {Have{Seals: true}, observation{CanSeal: true}},
		"Due":       {Have{Due: true}, observation{SyncDue: true}},
		"SyncPoint": {Have{SyncPoint: "p"}, observation{SyncPoint: "p"}},
		"Behind":    {Have{Behind: 7}, observation{UnsyncedBytes: 7}},
		"Barred":    {Have{Barred: true}, observation{StandbyBlocked: true}},
		"Surplus":   {Have{Surplus: true}, observation{HasUnusedSyncPoints: true}},
		"Unparted":  {Have{Unparted: true}, observation{HasSourceSnapshot: true}},
		"Untuned":   {Have{Untuned: true}, observation{NeedsTuning: true}},
		"AtRevert":  {Have{AtRevert: true}, observation{MatchesRevertTarget: true}},
		"Ahead":     {Have{Ahead: true}, observation{HasWritesAfterBase: true}},
		"Shows":     {Have{Shows: true}, observation{CanExportStandby: true}},
		"Reading":   {Have{Reading: inUse}, observation{SnapshotsInUse: inUse}},
	}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[Have]()) {
		test, ok := tests[field.Name]
		if !ok {
			t.Errorf("Have.%s has no test case", field.Name)
		}
		if got := test.have.toObservation(); !reflect.DeepEqual(*got, test.want) {
			t.Errorf("Have.%s: got %+v, want %+v", field.Name, *got, test.want)
		}
	}
}
