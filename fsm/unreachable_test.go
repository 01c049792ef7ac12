package fsm

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestDeletionDoesNotWaitForUnreachableReplicas(t *testing.T) {
	const (
		purge    = "delete-share s-db snapshots;"
		recycle  = "delete-share s-db snapshots recycle;"
		deleted  = "report r-db absent; report r-db-2 absent;"
		standbys = "report r-db-2 absent; report r-db-3 absent;"
		closed   = "report r-db present; report r-db-2 present;"
		down     = "node-state n3 down;"
	)
	for _, test := range []struct {
		name, script string
		isGone       bool
	}{
		{"node is down first", down + purge + deleted, true},
		{"node goes down later", purge + deleted + down, true},
		{"node is up", purge + deleted, false},
		{"another replica is pending", down + purge + "report r-db absent", false},
		{"primary is down", "node-state n1 down;" + purge + standbys, true},
		{"recycle bin", down + recycle + closed, true},
		{"recycle bin, node goes down later", recycle + closed + down, true},
		{"node is not upgraded", "node n2 version=8;" + down + purge + deleted, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, test.script)
			if err != nil {
				t.Fatal(err)
			}
			checkUsageMatchesRecount(t, v)
			share := v.Share("s-db")
			if isGone := v.ShareByName(share.Project, share.Format, share.Name) == nil; isGone != test.isGone {
				t.Errorf("its name is free: %t", isGone)
			}
		})
	}
	t.Run("node returns", func(t *testing.T) {
		v, err := runMirroredScript(t, down+purge+deleted+"node-state n3 up; report r-db-3 absent")
		if err != nil || v.Share("s-db") != nil {
			t.Fatalf("share %+v (%v)", v.Share("s-db"), err)
		}
		checkUsageMatchesRecount(t, v)
	})
}

func TestSnapshotDeletionDoesNotWaitForUnreachableReplicas(t *testing.T) {
	const (
		deleted = "delete-snapshot p-one; report r-db present p-one:absent; report r-db-2 present p-one:absent;"
		down    = "node-state n3 down;"
	)
	for _, test := range []struct {
		name, script             string
		hasSnapshot, hasInstance bool
	}{
		{"node is up", deleted, true, true},
		{"node is down first", down + deleted, false, true},
		{"ejected mirror goes down later", "mirrors r-db members=r-db-2;" + deleted + down, false, true},
		{"node returns", down + deleted + "node-state n3 up; report r-db-3 present p-one:absent", false, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, test.script)
			if err != nil {
				t.Fatal(err)
			}
			checkUsageMatchesRecount(t, v)
			snap, i := v.Snapshot("p-one"), v.Instance("p-one", "r-db-3")
			if (snap != nil) != test.hasSnapshot || (i != nil) != test.hasInstance || i != nil && i.Want != cairn.Absent {
				t.Errorf("snapshot %+v, instance %+v", snap, i)
			}
		})
	}
}

func TestFailedMirrorOfCreationIsReplaced(t *testing.T) {
	const create = "create-share x type=sync format=block protocol=nbd replicas=n1/fast,n2/fast"
	for _, test := range []struct {
		name, script string
		isReplaced   bool
	}{
		{"node is down", create + "; node-state n2 down", true},
		{"pool is full", create + "; report r-x-2 absent fault=no_space/full", true},
		{"mirror works", create, false},
		{"enough others", create + ",n3/slow; node-state n2 down", false},
		{"volume is available", create + "; report r-x-2 present; mirrors r-x members=r-x-2; report r-x present; node-state n2 down", false},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, test.script+"; elsewhere s-x r-x-2 r-new n3/fast")
			if isReplaced := v.Replica("r-new") != nil && v.Replica("r-x-2").Want.Presence == cairn.Absent; isReplaced != test.isReplaced || isReplaced != (err == nil) {
				t.Errorf("replaced: %t (%v)", isReplaced, err)
			}
			checkUsageMatchesRecount(t, v)
		})
	}
}

func TestTasksDoNotWaitForDownNode(t *testing.T) {
	const (
		single = "create-share x; report r-x present; create-snapshot s-x a; report r-x present p-a:present;"
		pair   = `create-share x type=twin replicas=n1/fast,n2/fast; report r-x present; create-snapshot s-x a
report r-x present p-a:present; report r-x-2 present in-sync p-a:present;`
		client = "allow s-x ip 10.0.0.0/8 rw; report r-x present;"
		down   = "node-state n1 down;"
	)
	for _, test := range []struct{ name, before, request, after, want string }{
		{"share without clients", single + down, "delete-share s-x snapshots", "", "succeeded: the data in pool n1/fast is unreachable"},
		{"recycle bin", single + down, "delete-share s-x snapshots recycle", "", "succeeded"},
		{"share with a client", single + client + down, "delete-share s-x snapshots", "", "blocked: node n1 is down, and may still serve"},
		{"unfinished share", "create-share x; allow s-x ip 10.0.0.0/8 rw;" + down, "delete-share s-x", "", "succeeded"},
		{"snapshot", single + down, "delete-snapshot p-a", "", "succeeded: the data in pool n1/fast"},
		{"snapshot with a client", single + client, "delete-snapshot p-a", down, "blocked: node n1"},
		{"standby", pair + "node-state n2 down", "remove-replica r-x-2", "", "succeeded: the data in pool n2/fast"},
		{"standby that goes down later", pair, "remove-replica r-x-2", "node-state n2 down", "succeeded"},
		{"standby that is up", pair + client + down, "remove-replica r-x-2 force", "", "running"},
		{"creation that can move", "", "create-share x", down, "running"},
		{"pinned creation", "", "create-share x pinned", down, "blocked: node n1 is down, and the request allows no other"},
		{"pinned creation whose node is back", "", "create-share x pinned", down + "node-state n1 up; report r-x present", "succeeded"},
		{"clone with another source", pair, "create-share c source=p-a", down, "running"},
		{"clone without one", single, "create-from c source=p-a from=r-x pool=n2/fast", down, "blocked: node n1 is down, and no other node has"},
		{"direct copy", pair, "create-from c source=p-cut copy-of=s-x", down + "failover s-x:r-x-2", "failed: share/x left node n1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := mustRunScript(t, test.before)
			meta, c := s.parseCommand(test.request)
			meta.Task = "request"
			if err := tryApply(t, s.m, meta, c).Err; err != nil {
				t.Fatal(err)
			}
			s.mustRunLines(test.after)
			task := s.m.View().DescribeTask(s.m.View().TaskByID("request"))
			state := string(task.State)
			if task.Blocked {
				state = "blocked"
			}
			if got := state + ": " + task.Fault.Message + task.Warnings; !strings.HasPrefix(got, test.want) {
				t.Errorf("got %q, want %q", got, test.want)
			}
			checkMachineInvariants(t, s.m)
		})
	}
}
