package replica

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

// A reseeded replica also receives the sync point of a replica that is down, so that the two have a
// common base after a failover.
func TestReseedKeepsCommonBaseWithOfflineReplica(t *testing.T) {
	f := newFleet(t, 3, cairn.FailoverAuto)
	f.writeData("one")
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-3")
	for _, text := range []string{"two", "three", "four"} {
		f.writeData(text)
		f.advanceOneSyncInterval()
	}
	delete(f.nodes["node-2"].disk.objects, "r2")
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.expectReplica("r2", cairn.ReplicaInSync, "four")
	full := f.fullStreams
	f.partitionAndMarkDown("node-1")
	f.failOver("r2", "kept")
	f.bringNodeBackUp("node-3")
	f.advanceOneSyncInterval()
	f.advanceOneSyncInterval()
	f.expectReplica("r3", cairn.ReplicaInSync, "four")
	if f.fullStreams != full {
		t.Errorf("%d full streams to a replica that had a base in common with the one before", f.fullStreams-full)
	}
}
