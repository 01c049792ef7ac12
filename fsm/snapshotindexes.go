package fsm

import (
	"iter"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Every pass of a replica's actor reads all of the replica's snapshots, and a share may have
// thousands. The indexes in this file list the few unusual ones, so that the rows of the others
// need not be decoded.

// plainInstance returns the row of an instance that is wanted, present, healthy and not exported.
func plainInstance(snapshot cairn.SnapshotID, replica cairn.ReplicaID) *cairn.SnapshotInstance {
	return &cairn.SnapshotInstance{Snapshot: snapshot, Replica: replica, Want: cairn.Present, Have: cairn.Present}
}

// replicaIndexKeyUnlessPlain omits exactly the rows that plainInstance can rebuild from their key.
func replicaIndexKeyUnlessPlain(i *cairn.SnapshotInstance) string {
	if i.Want == cairn.Present && i.Have == cairn.Present && i.Fault == (cairn.Fault{}) && len(i.Locations) == 0 {
		return ""
	}
	return string(i.Replica) + "\x00"
}

// InstancesOn yields the snapshot instances that are desired or present on a replica.
func (v *View) InstancesOn(id cairn.ReplicaID) iter.Seq[*cairn.SnapshotInstance] {
	return func(yield func(*cairn.SnapshotInstance) bool) {
		prefix, suffix := string(id)+"\x00", instanceKey("", id)
		// Both indexes order a replica's instances by primary key.
		notPlain := slices.Collect(v.instances.raw.scanIndexKeys(instancesNotPlain, prefix))
		for key := range v.instances.raw.scanIndexKeys(instancesByReplica, prefix) {
			row := plainInstance(cairn.SnapshotID(strings.TrimSuffix(key, suffix)), id)
			if len(notPlain) > 0 && notPlain[0] == key {
				row, notPlain = getRow(v.instances, key), notPlain[1:]
			}
			if !yield(row) {
				return
			}
		}
	}
}

func shareIndexKeyIfDiverged(s *cairn.Snapshot) string {
	if !s.Diverged {
		return ""
	}
	return string(s.Share) + "\x00"
}

// DivergedSnapshotsOf yields the diverged snapshots of a share, ordered by ID.
func (v *View) DivergedSnapshotsOf(id cairn.ShareID) iter.Seq[*cairn.Snapshot] {
	return scanIndex(v.snapshots, snapshotsDiverged, string(id)+"\x00")
}
