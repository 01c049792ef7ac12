package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// checkSnapshots rejects a share of which no snapshot can be taken.
func (tx *Tx) checkSnapshots(s *cairn.Share) error {
	if err := tx.needs(s, cairn.CapSnapshot); err != nil {
		return err
	}
	return tx.checkWriters(s)
}

// checkWriters rejects a share whose pool needs writers to pause for a snapshot, and whose
// protocol cannot pause them.
func (tx *Tx) checkWriters(s *cairn.Share) error {
	pool, traits := tx.Pool(tx.Replica(s.Active).Pool), s.Protocol.Traits()
	if !tx.knows(unsupportedVersion) || s.Protocol == "" || traits.Holds || traits.Disconnects || slices.Contains(pool.Capabilities, cairn.CapLiveSnapshot) {
		return nil
	}
	return cause(cairn.ErrNotSupported, "%s: pool %s with driver %s cannot create snapshots while clients of %s write; move it to a pool with another driver",
		s.Ref(), tx.poolLabel(pool), pool.Driver, s.Protocol)
}

// rejected deletes a new snapshot that the active replica's driver does not support, and reports
// whether it did.
func (r *report) rejected(snap *cairn.Snapshot, i *cairn.SnapshotInstance) bool {
	if !r.knows(unsupportedVersion) || i.Fault.Code != cairn.FaultUnsupport || i.Have == cairn.Present ||
		snap.Status != cairn.StatusCreating || r.share.Active != r.replica.ID {
		return false
	}
	r.event("snapshot.failed/rejected", snap.Project, snap.Ref(), snap.Name, r.share.Name, i.Fault.Message)
	r.failSnapshotTask(snap, cairn.FaultUnsupport, "cannot be created: "+i.Fault.Message)
	r.discard(snap, cairn.Absent)
	r.wantOfAll(nil)
	return true
}
