package fsm

import (
	"fmt"
	"strings"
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

func TestPortHasEachLUNOnce(t *testing.T) {
	var script strings.Builder
	for i := range cairn.MaxLUN {
		fmt.Fprintf(&script, "create-share w%d type=one format=block protocol=fc pool=n3/fc; report r-w%[1]d present; allow s-w%[1]d host h rw initiator=%s;", i, portA)
	}
	v := expectLastCommand(t, fcSetup+script.String()+"allow s-z host other rw initiator="+portB+"; allow s-w0 host h ro initiator="+portA, "")
	luns := make(map[uint32]bool)
	for i := range cairn.MaxLUN {
		luns[firstRow(v.RulesOf(cairn.ShareID(fmt.Sprint("s-w", i)), "")).LUN] = true
	}
	if len(luns) != cairn.MaxLUN || luns[0] {
		t.Errorf("got the LUNs %v", luns)
	}
	expectLastCommand(t, fcSetup+script.String()+"allow s-z host h rw initiator="+portB+","+portA, "which is the limit")
}
