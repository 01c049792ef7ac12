package replica

import (
	"context"
	"iter"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// Have is the observed state of a replica, as input for [Plan].
//
// Deprecated: Use [Actor.Reconcile], which observes the replica itself.
type Have struct {
	Object    *drivers.Object           // The replica's dataset, or nil if the pool confirmed its absence.
	Served    []drivers.ExportSpec      // Current exports of the replica and its snapshots.
	Info      drivers.Info              // Capabilities of the pool.
	Seals     bool                      // The pool can make an object read-only.
	Due       bool                      // An active replica may create or prune sync points.
	SyncPoint cairn.SnapshotID          // Newest sync point of an active replica, or "".
	Behind    int64                     // Bytes written since SyncPoint.
	Barred    bool                      // An out-of-sync standby may need a newer sync point.
	Surplus   bool                      // The replica has sync points that no standby needs.
	Unparted  bool                      // A copied replica still has its source's snapshot.
	Untuned   bool                      // The object lacks the properties of its share type.
	AtRevert  bool                      // The data certainly equals the revert target.
	Ahead     bool                      // The data may have changed since Want.Keep.Base.
	Shows     bool                      // The exporter can serve standbys read-only.
	Reading   map[cairn.SnapshotID]bool // Sync points and temporary snapshots being read.
}

// toObservation converts h field by field.
func (h *Have) toObservation() *observation {
	return &observation{
		Object:              h.Object,
		Exports:             h.Served,
		Info:                h.Info,
		CanSeal:             h.Seals,
		SyncDue:             h.Due,
		SyncPoint:           h.SyncPoint,
		UnsyncedBytes:       h.Behind,
		StandbyBlocked:      h.Barred,
		HasUnusedSyncPoints: h.Surplus,
		HasSourceSnapshot:   h.Unparted,
		NeedsTuning:         h.Untuned,
		MatchesRevertTarget: h.AtRevert,
		HasWritesAfterBase:  h.Ahead,
		CanExportStandby:    h.Shows,
		SnapshotsInUse:      h.Reading,
	}
}

// Plan returns the steps that move a replica from its observed state h towards its desired state w.
// The steps are independent of each other. The error explains why no step can reach the desired
// state. Plan has no side effects.
//
// Deprecated: Use [Actor.Reconcile], which plans the steps and performs them.
func Plan(w *Want, h *Have) ([]Step, error) { return planSteps(w, h.toObservation()) }

// Deprecated: Use [NeedsCopy].
func Copied(v *fsm.View, row *cairn.Replica) bool { return NeedsCopy(v, row) }

// Deprecated: Use [FindCopySource].
func Origin(v *fsm.View, row *cairn.Replica, on cairn.NodeID) (origin *cairn.Replica) {
	return FindCopySource(v, row, on)
}

// Deprecated: Use [TempSnapshot].
type Frozen = TempSnapshot

// Deprecated: Use [ReportBatcher].
type Gatherer = ReportBatcher

// Deprecated: Use [NewReportBatcher].
func NewGatherer(applier Applier) *ReportBatcher { return NewReportBatcher(applier) }

// Deprecated: Use [CreationTime].
func MadeAt(id string) int64 { return CreationTime(id) }

// Deprecated: Use [IsInternalSnapshot].
func Internal(id cairn.SnapshotID) bool { return IsInternalSnapshot(id) }

// Deprecated: Use [SyncStateClient].
type Asker = SyncStateClient

// Deprecated: Use [Locker].
type Visitor = Locker

// Deprecated: Use [ExclusiveSession].
type Visit = ExclusiveSession

// Deprecated: Use [Locker.Lock].
func (v *Locker) Enter(ctx context.Context, cuts []drivers.SnapshotRequest) (*ExclusiveSession, error) {
	return v.Lock(ctx, cuts)
}

// Deprecated: Use [Locker.WriteDirectly].
func (v *Locker) Fill(ctx context.Context, id cairn.ReplicaID, write func(drivers.Object) error) error {
	return v.WriteDirectly(ctx, id, write)
}

// Deprecated: Use [KeysToWake].
func Woken(v *fsm.View, node cairn.NodeID, changes []fsm.Change) iter.Seq[actors.Key] {
	return KeysToWake(v, node, changes)
}

// Deprecated: Use [StartupKeys].
func Keys(v *fsm.View, node cairn.NodeID) iter.Seq[actors.Key] { return StartupKeys(v, node) }

// Deprecated: Use [WaitForLogCatchUp].
func CatchUp(ctx context.Context, viewer Viewer, every time.Duration) {
	WaitForLogCatchUp(ctx, viewer, every)
}
