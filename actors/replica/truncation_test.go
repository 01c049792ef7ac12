package replica

import (
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// The ZFS driver reports the length of the file as the volume's size, so only the actor can notice.
func TestTruncatedVolumeIsNotExtendedWithZeros(t *testing.T) {
	f := newVolumeFleet(t)
	f.write("precious")
	mustSucceed(t, os.Truncate(f.stat("v1").Root, 2))
	for range 3 {
		f.reconcileNode(f.nodes[node1])
	}
	if fault := f.View().Share(convertedVolume).Fault; !strings.Contains(fault.Message, "truncated") || f.stat("v1").Size != 2 {
		t.Errorf("the volume has %d bytes and the fault %+v", f.stat("v1").Size, fault)
	}
}

func TestTruncatedZFSReplicaIsRepairedByMirror(t *testing.T) {
	for name, id := range map[string]cairn.ReplicaID{"primary": "v1", "mirror": "v2"} {
		t.Run(name, func(t *testing.T) {
			f := newVolumeFleet(t)
			f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
			f.awaitStandby("v2")
			f.write("precious")
			mustSucceed(t, os.Truncate(f.stat(id).Root, 2))
			f.await("the repair", func() bool { return f.hasData("v1", "precious") && f.hasData("v2", "precious") })
			f.awaitStandby(id)
		})
	}
}
