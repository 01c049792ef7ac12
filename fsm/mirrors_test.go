package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// mirroredSetup is a script that creates the volume db with three members and a snapshot.
const mirroredSetup = `
create-type sync format=block replication=sync failover=auto snapshots clone revert
create-share db type=sync format=block protocol=nbd replicas=n1/fast,n2/fast,n3/fast
report r-db-2 present; report r-db-3 present; mirrors r-db members=r-db-2,r-db-3; report r-db present
create-snapshot s-db one
report r-db present p-one:present; report r-db-2 present p-one:present; report r-db-3 present p-one:present`

// runMirroredScript runs mirroredSetup and a script, whose commands newlines or semicolons separate.
// Only the last command may be rejected.
func runMirroredScript(t *testing.T, script string) (v *View, err error) {
	s := &story{t: t, m: newThreeNodeMachine(t)}
	for line := range strings.FieldsFuncSeq(mirroredSetup+"\n"+script, func(r rune) bool { return r == '\n' || r == ';' }) {
		if err != nil {
			t.Fatalf("before %q: %v", line, err)
		}
		meta, c := s.parseCommand(line)
		result := tryApply(t, s.m, meta, c)
		err = errors.Join(append(result.Each, result.Err)...)
	}
	return s.m.View(), err
}

func TestForcedFailoverPreservesMirrorsThatLeftLater(t *testing.T) {
	for target, isPreserved := range map[string]bool{"r-x-3": true, "r-x-2": false} {
		t.Run(target, func(t *testing.T) {
			v, err := runMirroredScript(t, `create-type lax format=block replication=sync spec.min_copies=1
create-share x type=lax format=block protocol=nbd replicas=n1/fast,n2/fast,n3/fast
report r-x present; report r-x-2 present; report r-x-3 present
mirrors r-x members=r-x-2,r-x-3; mirrors r-x members=r-x-2; mirrors r-x
failover s-x:`+target+":forced")
			if err != nil {
				t.Fatal(err)
			}
			for r := range v.ReplicasOf("s-x") {
				if want := r.ID == "r-x" || isPreserved && r.Role == cairn.RoleStandby; (r.Want.Keep.Snapshot != "") != want {
					t.Errorf("replica %s preserves %+v, want a snapshot: %t", r.ID, r.Want.Keep, want)
				}
			}
		})
	}
}

func TestRejectedPromotionSaysWhatForceLoses(t *testing.T) {
	for target, want := range map[string]string{"r-db-2": "loses no flushed write", "r-db-3": "loses the acknowledged writes"} {
		t.Run(target, func(t *testing.T) {
			_, err := runMirroredScript(t, "mirrors r-db members=r-db-2; node-state n1 down; promote s-db "+target)
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
		})
	}
}

// TestEligiblePrimaryEjectsMembers checks that a primary which was not a member starts alone,
// because it does not know how it differs from the members.
func TestEligiblePrimaryEjectsMembers(t *testing.T) {
	v, err := runMirroredScript(t, "mirrors r-db; mirrors r-db successor=r-db-2")
	if err != nil {
		t.Fatal(err)
	}
	if set := v.MirrorSet("s-db"); len(set.Members) != 1 || len(set.Eligible) != 2 {
		t.Errorf("%s; want one member and two eligible replicas", renderMirrorSet(set))
	}
}

func TestSnapshotCompletesWhenRetypeLowersMinCopies(t *testing.T) {
	v, err := runMirroredScript(t, `create-type lax format=block replication=sync snapshots clone revert spec.min_copies=1
create-snapshot s-db two; mirrors r-db; report r-db present p-two:present; retype s-db lax`)
	if err != nil {
		t.Fatal(err)
	}
	if status := v.Snapshot("p-two").Status; status != cairn.StatusAvailable {
		t.Errorf("the snapshot is %s", status)
	}
}

// TestSynchronousVolumeRejections runs scripts whose last command must be rejected.
func TestSynchronousVolumeRejections(t *testing.T) {
	t.Parallel()
	const (
		volume     = " format=block protocol=nbd"
		reverting  = "revert s-db p-one; report r-db present;"
		movingHere = "move s-db r-db r-next n1/slow; report r-next present p-one:present;"
		withAsync  = "remove-replica r-db-3; report r-db-3 absent; add-replica s-db r-far n3/fast async; report r-far present p-one:present in-sync;"
		restored   = "restore-state n1; node-state n1 up;"
	)
	for _, test := range []struct {
		name, script string
		want         error
		text         string
	}{
		{"type for files with an old node", "node n3 version=8; create-type t replication=sync", cairn.ErrNotSupported, "only volumes"},
		{"type with max_rpo", "create-type t format=block replication=sync failover=auto max-rpo=5", cairn.ErrInvalid, "loses no write"},
		{"type with no copies", "create-type t format=block replication=sync spec.min_copies=0", cairn.ErrInvalid, "from 1 to 8"},
		{"min_copies without sync", "create-type t format=block replication=dr spec.min_copies=2", cairn.ErrInvalid, "has no effect"},
		{"type with an old node", "node n3 version=7; create-type t format=block replication=sync", cairn.ErrNotSupported, "every node is upgraded"},
		{"too few replicas", "create-share x type=sync" + volume, cairn.ErrInvalid, "at least that many replicas"},
		{"manage", "create-share x type=sync adopt=old" + volume, cairn.ErrNotSupported, "manage the object with another type"},
		{"manage a snapshot", "manage-snapshot s-db two", cairn.ErrNotSupported, "taken outside of Cairn"},
		{"restore with another size", "start-restore x type=sync replicas=n1/fast,n2/fast final=1GiB" + volume, cairn.ErrInvalid, "cannot change its size"},
		{"retype with a move", "retype v1 sync to=n3/fast", cairn.ErrPrecondition, "only a retype without a move"},
		{"retype with too few replicas", "remove-replica r-v1-2; retype v1 sync", cairn.ErrPrecondition, "at least that many replicas"},
		{"retype with mirrors for another type", "retype s-db disks mirrors=n3/slow", cairn.ErrInvalid, "has no mirrors"},
		{"retype in a group that reverts", "update-group g1 failover=snapshot; retype v1 sync", cairn.ErrNotSupported, "policy newest"},
		{"retype with a corrupt standby", "mark-corrupt r-v1-2; retype v1 sync", cairn.ErrPrecondition, "is corrupt"},
		{"retype with diverged data", "failover v1:r-v1-2:forced; report r-v1-2 present; retype v1 sync", cairn.ErrBusy, "diverged data"},
		{"retype without the primary", "node-state n1 down; retype s-db disks", cairn.ErrPrecondition, "needs its mirrors"},
		{"retype without the active replica", "node-state n1 down; retype v1 sync", cairn.ErrPrecondition, "cannot be converted"},
		{"undo a retype without the primary", "retype v1 sync; node-state n1 down; retype v1 disks", cairn.ErrPrecondition, "needs its mirrors"},
		{"retype back too early", "retype s-db disks; retype s-db sync", cairn.ErrBusy, "last retype is not complete"},
		{
			"retype with mixed drivers", "remove-replica r-db-3; report r-db-3 absent; add-replica s-db r-x n3/slow; retype s-db disks",
			cairn.ErrPrecondition, "needs one driver",
		},
		{"failover during a conversion", "retype v1 sync; node-state n1 down; failover v1:r-v1-2", cairn.ErrPrecondition, "is out_of_sync"},
		{"remove the mirror of a conversion", "retype v1 sync; remove-replica r-v1-2", cairn.ErrPrecondition, "needs 2 replicas"},
		{"give way to a former mirror", "retype s-db disks; give-way n1 s-db:r-db-2", cairn.ErrPrecondition, "is being copied again"},
		{"admit an asynchronous standby", withAsync + "mirrors r-db members=r-db-2,r-far", cairn.ErrStale, "cannot be admitted"},
		{"promote an asynchronous standby", withAsync + "promote s-db r-far", cairn.ErrPrecondition, "only a forced promotion"},
		{"fail over to an asynchronous standby", withAsync + "node-state n1 down; failover s-db:r-far", cairn.ErrPrecondition, "is out_of_sync"},
		{"count an asynchronous standby", withAsync + "mirrors r-db; mirrors r-db disqualify=r-db-2; remove-replica r-db-2", cairn.ErrPrecondition, "needs 2 replicas"},
		{
			"forced failover to a mirror that was created again",
			"report r-db-2 present fault=missing/gone; report r-db-2 present; failover s-db:r-db-2:forced:sync~", cairn.ErrPrecondition, "never been complete",
		},
		{"update min_copies", "update-type sync spec.min_copies=1", cairn.ErrPrecondition, "differs in synchronous replication"},
		{"update a type to sync", "update-type disks replication=sync", cairn.ErrPrecondition, "differs in synchronous replication"},
		{
			"undelete with another type",
			"delete-share s-db snapshots recycle; report r-db present; report r-db-2 present; report r-db-3 present;" +
				"delete-type sync; create-type sync format=block replication=dr snapshots; restore s-db",
			cairn.ErrPrecondition, "was created again",
		},
		{"give way", "give-way n1 s-db:r-db-2", cairn.ErrNotSupported, "no sync points"},
		{"put aside", "put-aside n1 r-db keep=k base=y1", cairn.ErrNotSupported, "no sync points"},
		{"mark corrupt", "mark-corrupt r-db-2", cairn.ErrNotSupported, "no failover drills"},
		{"join a group that reverts", "update-group g1 failover=snapshot; update-group g1 add=s-db", cairn.ErrNotSupported, "policy newest"},
		{"make its group revert", "update-group g1 add=s-db; update-group g1 failover=snapshot", cairn.ErrNotSupported, "policy newest"},
		{"cancel a running extension", "extend s-db 20GiB; cancel s-db", cairn.ErrPrecondition, "half done"},
		{"cancel an extension of the primary", "extend s-db 20GiB; mirrors r-db; report r-db present fault=unknown/m; cancel s-db", cairn.ErrPrecondition, "half done"},

		{"remove the last mirror", "remove-replica r-db-2; remove-replica r-db-3", cairn.ErrPrecondition, "needs 2 replicas"},
		{"remove the last member", "mirrors r-db members=r-db-2; remove-replica r-db-2", cairn.ErrPrecondition, "needs 2 replicas"},
		{"remove an eligible replica", "mirrors r-db; remove-replica r-db-2", cairn.ErrPrecondition, "needs 2 replicas"},
		{"remove a member without the primary", "node-state n1 down; remove-replica r-db-2", cairn.ErrPrecondition, "needs 2 replicas"},
		{
			"finish a move that leaves one member",
			"remove-replica r-db-3; report r-db-3 absent; move s-db r-db r-next n3/fast; report r-next present p-one:present; mirrors r-db members=r-next;" +
				"advance-move n1 s-db current; report r-db present sealed=unexported; report r-next present; advance-move n3 s-db current",
			cairn.ErrPrecondition, "needs 2 replicas",
		},
		{
			"cancel a move whose target is needed",
			"remove-replica r-db-3; report r-db-3 absent; move s-db r-db-2 r-next n3/fast task=m; report r-next present p-one:present; mirrors r-db members=r-next; stop s-db m",
			cairn.ErrPrecondition, "needs 2 replicas",
		},
		{
			"place elsewhere after mirrors have joined",
			"create-share x type=sync replicas=n1/fast,n2/fast" + volume + "; report r-x-2 present; mirrors r-x members=r-x-2; report r-x absent fault=unknown/m; elsewhere s-x r-x r-next n3/fast",
			cairn.ErrStale, "no longer needs another pool",
		},

		{"claim by a mirror", "claim r-db-2", cairn.ErrStale, "is not the primary"},
		{"claim by another node", "claim r-db node=n2", cairn.ErrStale, "is not the primary"},
		{"claim of an asynchronous volume", "claim r-v1", cairn.ErrStale, "is not the primary"},
		{"claim in an old epoch", "claim r-db epochs-behind=1", cairn.ErrStale, "is in epoch 1"},
		{"claim during a revert", reverting + "claim r-db", cairn.ErrStale, "cannot serve now"},
		{"claim during a recovery", restored + "claim r-db", cairn.ErrStale, "cannot serve now"},
		{"late admission", "mirrors r-db; mirrors r-db members=r-db-2 behind=1", cairn.ErrStale, "are at version"},
		{"admission on a down node", "node-state n2 down; mirrors r-db members=r-db-2", cairn.ErrStale, "cannot be admitted"},
		{"admission without a snapshot", "report r-db-2 present p-one:absent; mirrors r-db members=r-db-2", cairn.ErrStale, "cannot be admitted"},
		{"admission of another share's replica", "mirrors r-db members=r-v1-2", cairn.ErrStale, "cannot be admitted"},
		{"admission of the primary", "mirrors r-db members=r-db", cairn.ErrStale, "cannot be admitted"},
		{"second copy on one node", movingHere + "mirrors r-db; mirrors r-db members=r-next", cairn.ErrStale, "cannot be admitted"},
		{"admission before the rescan", reverting + "report r-db present; mirrors r-db members=r-db-2", cairn.ErrStale, "cannot change"},
		{"rescan before the revert", reverting + "mirrors r-db rescanned", cairn.ErrStale, "cannot change"},
		{"handover to a replica that lags", "mirrors r-db members=r-db-2; mirrors r-db successor=r-db-3", cairn.ErrStale, "cannot take over"},
		{"handover to a disqualified replica", "mirrors r-db; mirrors r-db disqualify=r-db-2; mirrors r-db successor=r-db-2", cairn.ErrStale, "cannot take over"},
		{"handover to a down node", "mirrors r-db; node-state n2 down; mirrors r-db successor=r-db-2", cairn.ErrStale, "cannot take over"},
		{"handover during a recovery", "restore-state n2; node-state n2 up; mirrors r-db successor=r-db-2", cairn.ErrStale, "cannot take over"},
		{"handover to itself", "mirrors r-db successor=r-db", cairn.ErrStale, "cannot take over"},
		{"failover to a replica that lags", "mirrors r-db members=r-db-2; node-state n1 down; failover s-db:r-db-3", cairn.ErrPrecondition, "is out_of_sync"},
		{
			"failover to a replica that cannot repeat the revert",
			"mirrors r-db; report r-db-2 present p-one:absent; revert s-db p-one; report r-db present; node-state n1 down; failover s-db:r-db-2",
			cairn.ErrPrecondition, "is out_of_sync",
		},
		{"forced failover to an empty replica", movingHere + "failover s-db:r-next:forced:sync~", cairn.ErrPrecondition, "never been complete"},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, err := runMirroredScript(t, test.script)
			if !errors.Is(err, test.want) || !strings.Contains(err.Error(), test.text) {
				t.Errorf("error %v, want %v with %q", err, test.want, test.text)
			}
		})
	}
}

func TestStoredTermNeedsEnoughMembers(t *testing.T) {
	for name, c := range map[string]struct {
		script    string
		isCurrent bool
	}{
		"a term has only started":          {"claim r-db", false},
		"an absent mirror stays eligible":  {"claim r-db; mirrors r-db", false},
		"all that can take over have seen": {"claim r-db; mirrors r-db members=r-db-2", true},
	} {
		t.Run(name, func(t *testing.T) {
			v, err := runMirroredScript(t, c.script)
			if set := v.MirrorSet("s-db"); err != nil || (set.StoredTerm == set.Term) != c.isCurrent {
				t.Errorf("the set is %+v; the error is %v", set, err)
			}
		})
	}
}

func TestSnapshotWaitsForAllMirrorsOfOneAdmission(t *testing.T) {
	v, err := runMirroredScript(t, `create-snapshot s-db two; mirrors r-db
report r-db present p-one:present p-two:present; report r-db-2 present p-one:present p-two:present
mirrors r-db members=r-db-2,r-db-3`)
	if err != nil {
		t.Fatal(err)
	}
	if status := v.Snapshot("p-two").Status; status != cairn.StatusCreating {
		t.Errorf("the snapshot is %s, although a member lacks it", status)
	}
}
