package fsm

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestRestoreInPlace(t *testing.T) {
	const (
		start     = "overwrite-volume s-y task=o safety=undo;"
		taken     = start + "report r-y present p-a:present p-undo:present;"
		copying   = taken + "start-attempt o 1;"
		failed    = copying + "end-attempt o 1 fault=no_space:full;"
		again     = "overwrite-volume s-y task=p safety=second;"
		attach    = "allow s-y host h rw;"
		noSupport = start + "report r-y present p-a:present p-undo:absent:unsupported;"
	)
	for _, test := range []struct {
		name, script, rejection string
		task                    string // its state and step
		snapshots               string // those that are not being deleted
		undo                    string // the snapshot of an incomplete volume
	}{
		{"attached", attach + start, "is attached to host h", "", "a", ""},
		{"protected", "update s-y protected=yes;" + start, "is protected", "", "a", ""},
		{"backup is larger", "overwrite-volume s-y safety=undo size=11GiB", "extend the volume", "", "a", ""},
		{"type without revert", "retype s-y many;" + start, "could not be undone", "", "a", ""},
		{"no quota", "change-quota web snapshots=1;" + start, "quota", "", "a", ""},
		{"no host before the snapshot", start + attach, "is running", "running snapshotting", "a undo", ""},
		{"no copy before the snapshot", start + "report r-y present p-a:present; start-attempt o 1", "cannot start", "running snapshotting", "a undo", ""},
		{"no host after the snapshot", taken + attach, "is running", "running starting", "a undo", ""},
		{"snapshot is pinned", copying + "delete-snapshot p-undo", "is the safety snapshot", "running copying", "a undo", ""},
		{"snapshot fails", noSupport + attach, "", "failed", "a", ""},
		{"succeeds", copying + "end-attempt o 1;" + attach, "", "succeeded", "a undo", ""},
		{"cancelled before the snapshot", start + "cancel s-y;" + attach, "", "cancelled", "a", ""},
		{"cancelled before the copy", taken + "cancel s-y;" + attach, "", "cancelled", "a undo", ""},
		{"cancelled while the node writes", copying + "cancel s-y; revert s-y p-undo", "is running", "running cancelling", "a undo", ""},
		{"cancelled and stopped", copying + "cancel s-y; end-attempt o 1 fault=unknown:interrupted retry;" + attach, "incomplete", "cancelled", "a undo", "undo"},
		{"failed", failed + attach, "incomplete", "failed", "a undo", "undo"},
		{"repeated", failed + again + "start-attempt p 1; end-attempt p 1 fault=no_space:full", "", "failed", "a undo", "undo"},
		{"repeated and cancelled", failed + again + "cancel s-y", "", "cancelled", "a undo", "undo"},
		{"repeated without its snapshot", failed + "delete-snapshot p-undo;" + again, "no snapshot has the data from before", "failed", "a", ""},
		{"repeated after accepting", failed + "update s-y accept-data;" + again, "", "running snapshotting", "a undo second", ""},
		{"failed again without a snapshot", failed + "overwrite-volume s-y task=p; start-attempt p 1; end-attempt p 1 fault=no_space:full", "", "failed", "a undo", "undo"},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := expectLastCommand(t, test.script, test.rejection)
			var task, undo string
			if row := v.Task("s-y"); row != nil && row.Kind == cairn.TaskRestore {
				task = strings.TrimSpace(string(row.State) + " " + row.Step)
			}
			if snap := v.SnapshotBeforeIncomplete(v.Share("s-y")); snap != nil {
				undo = snap.Name
			}
			var snapshots []string
			for snap := range v.SnapshotsOf("s-y") {
				if snap.Status != cairn.StatusDeleting {
					snapshots = append(snapshots, snap.Name)
				}
			}
			if task != test.task || undo != test.undo || !slices.Equal(snapshots, strings.Fields(test.snapshots)) {
				t.Errorf("task %q, snapshots %q, undo %q; want %q, %q, %q", task, snapshots, undo, test.task, test.snapshots, test.undo)
			}
		})
	}
}
