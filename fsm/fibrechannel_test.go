package fsm

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

const (
	fcSetup = "pools n3 fast:100GiB slow:100GiB san:100GiB fc:10TiB:proto~fc:with~live_snapshot files:100GiB:proto~fc;" +
		"create-share z type=many format=block protocol=fc pool=n3/fc; report r-z present;"
	portA, portB = "2100000000000a01", "2100000000000b01"
)

func TestFibreChannelRestrictions(t *testing.T) {
	const (
		attached = "allow s-z host h rw initiator=" + portA + "," + portB + ";"
		onFiles  = "create-type plain format=block snapshots; create-share f type=plain format=block protocol=fc pool=n3/files; report r-f present;"
	)
	for _, test := range []struct{ name, script, rejection string }{
		{"no ports", "allow s-z host h rw", "name the ports"},
		{"iSCSI name", "allow s-z host h rw initiator=iqn.a", "16 hexadecimal digits"},
		{"other spelling", attached + "allow s-z host h rw initiator=0x2100000000000B01,21:00:00:00:00:00:0a:01", ""},
		{"port of another host", attached + "allow s-z host other rw initiator=" + portB, "same initiator"},
		{"atomic snapshot", attached + "create-snapshot s-z b", ""},
		{"slow snapshot", onFiles + "allow s-f host h rw initiator=" + portA + "; create-snapshot s-f b", "needs a pause"},
		{"slow snapshot while detached", onFiles + "create-snapshot s-f b", ""},
		{"group snapshot", attached + "create-group g s-z; create-group-snapshot g-g b", "needs a pause"},
		{"move on the node", attached + "move s-z r-z r-new n3/files", "needs a pause"},
		{"image", "export s-z lease=9", "cannot copy images"},
	} {
		t.Run(test.name, func(t *testing.T) { expectLastCommand(t, fcSetup+test.script, test.rejection) })
	}
}

func TestHostGetsUnusedLUN(t *testing.T) {
	const (
		volume   = "create-share w type=one format=block protocol=fc pool=n3/fc; report r-w present;"
		attached = "allow s-z host h rw id=first initiator=" + portA + ";"
		detached = attached + "deny first; report r-z present;"
		attach   = "allow s-w host h rw initiator="
	)
	for _, test := range []struct {
		name, script string
		want         uint32
	}{
		{"second volume", attached + attach + portA, 2},
		{"after a detach", detached + attach + portA, 2},
		{"with a new port", detached + attach + portB + "," + portA, 2},
		{"with fewer ports", "allow s-z host h rw initiator=" + portA + "," + portB + ";" + attach + portB, 2},
		{"another host", attached + attach + portB, 1},
		{"change of the level", attach + portA + ";allow s-w host h ro initiator=" + portA, 1},
		{"after a loss of quorum", attached + "recover-quorum;" + attach + portB, 1 + restoreLUNJump},
		{"first use after a loss of quorum", "recover-quorum;" + attach + portA, 1},
		{"after a restore", attached + "restore-state n3; report r-w present;" + attach + portA, 2 + restoreLUNJump},
	} {
		t.Run(test.name, func(t *testing.T) {
			if got := firstRow(expectLastCommand(t, fcSetup+volume+test.script, "").RulesOf("s-w", "")).LUN; got != test.want {
				t.Errorf("got LUN %d, want %d", got, test.want)
			}
		})
	}
}

func TestLUNIsReusedOnlyAfterAllOthers(t *testing.T) {
	v := expectLastCommand(t, fcSetup+"allow s-z host h rw initiator="+portA, "")
	tx := newTx(v, Meta{}, new([]byte))
	for i := range uint32(cairn.MaxLUN) {
		// The attachment retains LUN 1.
		rule, want := cairn.AccessRule{Initiator: portA}, 2+i%(cairn.MaxLUN-1)
		if err := tx.assignLUN(ruleTarget{share: v.Share("s-z")}, &rule); err != nil || rule.LUN != want {
			t.Fatalf("got LUN %d, %v; want %d", rule.LUN, err, want)
		}
	}
}
