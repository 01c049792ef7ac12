package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// reporter turns the outcome of an attempt into a report to the state machine.
type reporter struct {
	*subject
	results     *results
	publisher   *publisher
	replication strategy
}

// report tells the state machine what was found, unless its rows say so already. A fault is thus reported once, however
// often it is met again.
func (r reporter) report(ctx context.Context) error {
	row := r.want.Replica
	failure := cmp.Or(r.looked, r.results.failure(r.want))
	c := &fsm.ReportReplica{
		Node: r.cfg.Node, Replica: r.id, Generation: row.Generation, Epoch: row.Epoch,
		Have:      r.replicaHave(failure),
		RuleFault: r.fault(cairn.Fault{}, r.publisher.refused), Refused: r.publisher.without,
	}
	if r.looked == nil && (r.have.ready() || row.Want.Presence != cairn.Present) {
		c.Snapshots = r.snapshotHaves()
	}
	r.replication.report(&c.Have, failure)
	inSync := row.Role != cairn.RoleStandby || c.Have.InSync == (row.State == cairn.ReplicaInSync)
	if row.Have.Generation == row.Generation && sameHave(row.Have, c.Have) && inSync && len(c.Snapshots) == 0 && !r.publisher.rulesAnswered(failure) {
		return nil
	}
	// failpoint: reporting
	err := r.propose(ctx, c)
	// failpoint: reported
	if err != nil {
		return fmt.Errorf("report: %w", err)
	}
	return nil
}

// trouble is the error of the pass: any failure at all, so that it is tried again.
func (r reporter) trouble() error {
	if err := cmp.Or(r.looked, r.results.failure(r.want)); err != nil {
		return err
	}
	if r.publisher.refused != nil {
		return r.publisher.refused
	}
	for _, key := range r.results.failures() {
		return r.results.failed[key]
	}
	if r.looked == nil && r.have.ready() {
		for _, s := range r.want.Snapshots {
			if err := r.lost(s); err != nil {
				return err
			}
		}
	}
	return nil
}

// replicaHave is what was found of the replica. What could not be looked at is as it was last reported.
func (r reporter) replicaHave(failure error) cairn.ReplicaHave {
	row := r.want.Replica
	have := row.Have
	have.Generation, have.Led = 0, false // the first is the state machine's to set
	have.Fault = cmp.Or(r.fault(row.Have.Fault, failure), r.standingFault())
	if r.looked != nil {
		return have
	}
	switch object := r.have.Object; {
	case object != nil && r.have.ready():
		have.Presence, have.Size = cairn.Present, object.Size
	case row.Want.Presence == cairn.Released && object == nil:
		have.Presence, have.Size = cairn.Released, 0
	case (row.Want.Presence == cairn.Absent || row.Want.Discard) && object == nil:
		have.Presence, have.Size = cairn.Absent, 0
	case row.Have.Presence == cairn.Present:
		// Missing or damaged. It stays on record as one that was there, or the next pass would make it again, empty.
	default:
		have.Presence, have.Size = cairn.Absent, 0
	}
	have.Locations = r.publisher.shownAt(row.Have.Locations)
	if r.leads() && row.Epoch > 1 && r.view.CommandVersion() >= fsm.LeadVersion {
		have.Epoch = row.Epoch
	}
	return have
}

// standingFault is the fault of a replica whose own steps all succeeded. After a restore of the
// cluster the mark may be outdated, so it does not decide which replica has the newest data.
func (r reporter) standingFault() cairn.Fault {
	if row := r.want.Replica; row.Want.Presence == cairn.Present && !r.compared() {
		return row.Corrupt
	}
	return cairn.Fault{}
}

// noteCut remembers that a user's snapshot was cut now, or tried to be.
func (a *Actor) noteCut(snapshot cairn.SnapshotID) {
	if _, point := ParseSyncPoint(snapshot); point { // it says itself when it was cut, and nobody would forget it here
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.taken[snapshot] = a.cfg.Now().UnixNano()
}

// cutAt is when the snapshot was cut, for the report that it is there; 0 if that is not known, or not every node understands it.
func (r reporter) cutAt(s WantSnapshot) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.Want != cairn.Present || s.Have == cairn.Present {
		delete(r.taken, s.Snapshot)
	}
	if r.view.CommandVersion() < fsm.CutVersion {
		return 0
	}
	return r.taken[s.Snapshot]
}

// snapshotHaves lists the snapshots that are not as their rows say.
func (r reporter) snapshotHaves() []fsm.SnapshotHave {
	var list []fsm.SnapshotHave
	for _, s := range r.want.Snapshots {
		next := fsm.SnapshotHave{Snapshot: s.Snapshot, Have: cairn.Absent, Locations: r.publisher.locationsOf(s.Snapshot, s.Locations)}
		if object := r.have.snapshot(s.Snapshot); object != nil && (object.Ready || s.Want != cairn.Present) {
			next.Have, next.Cut = cairn.Present, r.cutAt(s)
		}
		if r.lost(s) != nil {
			next.Have = cairn.Present // on record as one that was there: it is never cut again
		}
		next.Fault = r.fault(s.Fault, r.snapshotFailure(s))
		before := cmp.Or(s.Have, cairn.Absent)
		if next.Have != before || next.Fault != s.Fault || !slices.Equal(next.Locations, s.Locations) ||
			next.Have == cairn.Absent && s.Want != cairn.Present {
			list = append(list, next)
		}
	}
	return list
}

func (r reporter) snapshotFailure(s WantSnapshot) error {
	if err := r.lost(s); err != nil {
		return err
	}
	for _, op := range []Op{OpSnapshot, OpAdoptSnapshot, OpUnexport, OpDeleteSnapshot, OpReleaseSnapshot} {
		if err := r.results.failed[stepKey{op, s.Snapshot}]; err != nil {
			return err
		}
	}
	if err := r.results.failed[stepKey{OpExport, s.Snapshot}]; err != nil {
		return fmt.Errorf("%w: %w", errExport, err)
	}
	return nil
}

// lost says that a snapshot which was there and is wanted is not there any more. What the active replica feeds a standby
// with is not lost: it is fetched again, and until then it is missing.
func (r reporter) lost(s WantSnapshot) error {
	object := r.have.snapshot(s.Snapshot)
	if s.Want != cairn.Present || s.Have != cairn.Present || object != nil && object.Ready || r.want.Replica.Role == cairn.RoleStandby && !s.Diverged {
		return nil
	}
	return fmt.Errorf("snapshot is gone from the pool: %w", cairn.ErrNotFound)
}

func sameHave(a, b cairn.ReplicaHave) bool {
	return a.Presence == b.Presence && a.Size == b.Size && a.Fault == b.Fault && slices.Equal(a.Locations, b.Locations) &&
		a.Sealed == b.Sealed && a.Synced == b.Synced && a.Kept == b.Kept && a.Epoch == b.Epoch && a.Led == b.Led
}
