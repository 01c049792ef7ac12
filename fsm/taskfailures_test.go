package fsm

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestFaultsDoNotBlockTasks(t *testing.T) {
	t.Parallel()
	const (
		volume   = " x type=sync format=block protocol=nbd replicas=n1/fast,n2/fast; report r-x present; report r-x-2 present;"
		failover = "mirrors r-x members=r-x-2; node-state n1 down; failover s-x:r-x-2"
		removal  = "remove-replica r-db-3 force;"
		snapshot = "create-snapshot s-db two; report r-db present p-two:present;"
		rejected = "report r-db-3 present p-two:absent:no_space/full;"
	)
	isActive := func(id cairn.ReplicaID) func(*View) bool {
		return func(v *View) bool { return v.Share("s-x").Active == id }
	}
	snapshotIs := func(status cairn.Status) func(*View) bool {
		return func(v *View) bool { return v.Snapshot("p-two").Status == status }
	}
	for _, test := range []struct {
		name, script string
		isRight      func(*View) bool
	}{
		{"a restore fails over", "start-restore" + volume + failover, isActive("r-x-2")},
		{"a creation fails over", "create-share" + volume + failover, isActive("r-x-2")},
		{
			"a creation waits for its dead primary", "create-share" + volume + "node-state n1 down",
			func(v *View) bool {
				return createOperation().waitsFor(v, &cairn.Task{Share: "s-x"}) == "node n1 (down)"
			},
		},
		{"an empty mirror does not continue a restore", "start-restore" + volume + "failover s-x:r-x-2:forced", isActive("r-x")},
		{"a snapshot fails before the ejection", snapshot + rejected + "mirrors r-db", snapshotIs(cairn.StatusDeleting)},
		{"a snapshot fails after the ejection", snapshot + "mirrors r-db;" + rejected, snapshotIs(cairn.StatusDeleting)},
		{
			"a snapshot needs no spare mirror", snapshot + rejected + "mirrors r-db members=r-db-2; report r-db-2 present p-two:present",
			snapshotIs(cairn.StatusAvailable),
		},
		{
			"an extension leaves a standby behind", "extend v1 20GiB; report r-v1 present; report r-v1-2 present size=1GiB fault=unsupported/m",
			func(v *View) bool { return v.Task("v1").State == cairn.TaskSucceeded },
		},
		{"force waits for a deletion", removal + removal, func(v *View) bool { return v.Replica("r-db-3") != nil }},
		{
			"force abandons a failed deletion", removal + "report r-db-3 present fault=unknown/m;" + removal,
			func(v *View) bool { return v.Replica("r-db-3") == nil },
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			if v, err := runMirroredScript(t, test.script); !test.isRight(v) {
				t.Errorf("wrong state; the last command returned %v", err)
			}
		})
	}
}

func TestMoveIsBusyOnlyWhileItsLastTargetCanBeDeleted(t *testing.T) {
	t.Parallel()
	const cancelled = "create-share x type=twin replicas=n1/fast; report r-x present; move s-x r-x r-left n2/fast task=m; stop s-x m;"
	for name, test := range map[string]struct {
		script string
		want   error
	}{
		"the deletion is running": {"", cairn.ErrBusy},
		"the deletion has failed": {"report r-left present fault=unknown/m;", cairn.ErrPrecondition},
		"the node is down":        {"node-state n2 down;", cairn.ErrPrecondition},
		"the removal was forced":  {"node-state n2 down; remove-replica r-left force;", nil},
	} {
		t.Run(name, func(t *testing.T) {
			if _, err := runMirroredScript(t, cancelled+test.script+"move s-x r-x r-next n3/fast"); !errors.Is(err, test.want) {
				t.Errorf("got %v, want %v", err, test.want)
			}
		})
	}
}
