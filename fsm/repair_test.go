package fsm

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// fourthNode adds a spare node.
const fourthNode = "token k4 n4 expires=100000; use-token k4; node n4 version=9; pools n4 fast:1TiB;"

func TestSecondFaultDuringMove(t *testing.T) {
	const (
		pair      = `create-share x type=twin replicas=n1/fast,n2/fast; report r-x present; report r-x-2 present in-sync;`
		rebuild   = `node-state n2 down; move s-x r-x-2 r-new n3/fast lost; report r-new present in-sync; advance-move n1 s-x current;`
		restarted = pair + "node n1 version=9;" + rebuild
		// The standby is back in the middle of its rebuild.
		returned = pair + `node-state n2 down; move s-x r-x-2 r-new n3/fast lost; node-state n2 up; report r-x-2 present in-sync;`
		takeover = returned + `node-state n1 down; failover s-x:r-x-2; report r-x-2 present; report r-x-2 present;
report r-new present in-sync; advance-move n2 s-x current;`
		// Snapshot p-new is only on n1 and n2 when both fail.
		diverged = fourthNode + `create-share x type=twin replicas=n1/fast,n2/fast,n3/fast; report r-x present; report r-x-2 present in-sync
report r-x-3 present; create-snapshot s-x new; report r-x present p-new:present; report r-x-2 present in-sync p-new:present
node-state n1 down; node-state n2 down; failover s-x:r-x-3:forced; report r-x-3 present; report r-x-3 present
move s-x r-x-2 r-new n4/fast lost; report r-new present in-sync;`
	)
	for _, test := range []struct{ name, script, want string }{
		{"no second fault", returned + "report r-new present in-sync; advance-move n1 s-x current; report r-x-2 absent", "r-new r-x*"},
		{"the other copy of a diverged snapshot is lost", diverged + "advance-move n3 s-x current", "r-new r-x r-x-2 r-x-3*"},
		{"the other copy of a diverged snapshot is back", diverged + "node-state n1 up; advance-move n3 s-x current", "r-new r-x r-x-3*"},
		{"the active replica may be from an older image", restarted, "r-new r-x* r-x-2"},
		{"the standby confirms that it is not", restarted + "node-state n2 up; report r-x-2 present in-sync; advance-move n1 s-x current", "r-new r-x*"},
		{"the standby differs", pair + "mark-corrupt r-x-2;" + rebuild, "r-new r-x* r-x-2"},
		{"the standby stays down", pair + rebuild, "r-new r-x*"},
		{"the old replica has taken over", takeover, "r-new r-x r-x-2*"},
		{"all are back after that", takeover + `node-state n1 up; report r-x present kept=kept-by-s-x-1; report r-x present in-sync
advance-move n2 s-x current`, "r-x r-x-2*"},
		{"the new replica has taken over", returned + `report r-new present in-sync; node-state n1 down; failover s-x:r-new
report r-new present; report r-new present; advance-move n3 s-x current`, "r-new* r-x r-x-2"},
		{"the source of an operator's move dies", pair + `move s-x r-x r-new n3/fast; report r-new present in-sync; node-state n1 down
failover s-x:r-new; report r-new present; report r-new present; advance-move n3 s-x current`, "r-new* r-x r-x-2"},
		{"it dies during its removal", pair + `move s-x r-x-2 r-new n3/fast; report r-new present in-sync; advance-move n1 s-x current
node-state n2 down; advance-move n1 s-x current`, "r-new r-x*"},
	} {
		t.Run(test.name, func(t *testing.T) {
			v, err := runMirroredScript(t, test.script)
			if err != nil {
				t.Fatal(err)
			}
			var got []string
			for r := range v.ReplicasOf("s-x") {
				if r.Role == cairn.RoleActive {
					got = append(got, string(r.ID)+"*")
				} else if r.Want.Presence == cairn.Present {
					got = append(got, string(r.ID))
				}
			}
			slices.Sort(got)
			if state := v.Move("s-x").State; strings.Join(got, " ") != test.want || state != cairn.TaskSucceeded {
				t.Errorf("replicas %v and move %s, want %s and succeeded", got, state, test.want)
			}
			checkUsageMatchesRecount(t, v)
		})
	}
}

func TestMirrorThatMayHaveLastGoodBlockIsRetained(t *testing.T) {
	const rebuild = `move s-db r-db-3 r-new n4/fast lost; report r-new present; mirrors r-db members=r-db-2,r-new; advance-move n1 s-db current;`
	for name, test := range map[string]struct {
		finding string
		want    cairn.Presence
	}{
		"no damage":                    {"", cairn.Absent},
		"damage in a deleted snapshot": {"checksums r-db lost=4096 snapshot=p-one;", cairn.Present},
	} {
		t.Run(name, func(t *testing.T) {
			script := strings.Replace(fourthNode, "1TiB", "1TiB:proto~nbd", 1) + "node-state n3 down;" + test.finding + "delete-snapshot p-one;" + rebuild
			if got := mustRunScript(t, script).m.View().Replica("r-db-3").Want.Presence; got != test.want {
				t.Errorf("the old mirror should be %s, want %s", got, test.want)
			}
			if _, err := runMirroredScript(t, script+"remove-replica r-db-3"); errors.Is(err, cairn.ErrInUse) != (test.want == cairn.Present) {
				t.Errorf("its removal returns %v", err)
			}
		})
	}
}

func TestExtensionDoesNotDelayTheMirrorThatItNeeds(t *testing.T) {
	const stalled = `remove-replica r-db-3; report r-db-3 absent; node-state n2 down; mirrors r-db; extend s-db 20GiB;`
	for _, repair := range []string{"move s-db r-db-2 r-new n3/fast lost", "add-replica s-db r-new n3/fast"} {
		m := mustRunScript(t, stalled+repair).m
		if size := m.View().Replica("r-new").Want.Size; size != 20<<30 {
			t.Errorf("%s: the mirror gets %d bytes, want the new size", repair, size)
		}
		checkMachineInvariants(t, m)
	}
}

func TestExtensionDoesNotWaitForStandbyInFailedPool(t *testing.T) {
	m := mustRunScript(t, `create-share x type=twin replicas=n1/fast,n2/fast; report r-x present; report r-x-2 present in-sync
extend s-x 20GiB; report r-x present`).m
	pool := *m.View().Pool("n2/fast")
	pool.Fault = cairn.Fault{Code: cairn.FaultDisk, Message: "broken"}
	mustApply(t, m, &RegisterPools{Node: "n2", Pools: []cairn.Pool{pool, *m.View().Pool("n2/slow")}})
	if task := m.View().Task("s-x"); task.State != cairn.TaskSucceeded {
		t.Errorf("the extension is %s, want succeeded", task.State)
	}
}
