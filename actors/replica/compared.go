package replica

import (
	"fmt"

	"github.com/cairn-storage/cairn"
)

// A cluster whose state was restored from a backup does not know which replica of a share has the newest data, nor how large the share is by now. Until all
// replicas have said what they have, none of them is touched or served.

// compared reports whether the replica is only to be looked at.
func (s *subject) compared() bool {
	return s.want.Share.Restored != 0 && s.want.Replica.Want.Presence == cairn.Present
}

// missed returns an error if the replica existed and is gone, as Plan does.
func (h *Have) missed(w *Want) error {
	if h.ready() || w.Replica.Have.Presence != cairn.Present {
		return nil
	}
	return fmt.Errorf("dataset is gone from the pool: %w", cairn.ErrNotFound)
}

// found is what tells replicas apart: the epoch of the object, its newest sync point, whether somebody may have written since, and whether it seems
// to have taken over with that epoch.
func (a *async) found(have *cairn.ReplicaHave) {
	have.Epoch, have.Synced, have.Sealed, have.InSync = 0, "", "", false
	if a.looked != nil || !a.have.ready() {
		return
	}
	object := a.have.Object
	have.Epoch, have.Synced = object.Epoch, newestSyncPoint(inOrder(object.Snapshots))
	point, took := ParseSyncPoint(object.Reverted)
	have.Led = took && point.Epoch+1 == object.Epoch // or it was rolled back there, to follow
	if object.Sealed {
		have.Sealed = have.Synced
	}
}
