package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// RestoreState begins a cluster with a backup of its state. The pools are newer than the backup: shares have been written, resized and reverted since, and other
// replicas have become active. So nothing that was under way when the backup was made goes on, and nothing is served before all replicas of a share have
// said what they have. What the state does not know any more stays on the pools without a row.
type RestoreState struct {
	Node  cairn.NodeID // with which the cluster begins; all others have to join again
	Taken int64        // when the backup was made
}

func (*RestoreState) op() Op           { return OpRestoreState }
func (c *RestoreState) target() string { return "cluster" }

// epochsSince is more than the number of times that a share can have changed roles since a backup.
const epochsSince = 1 << 16

func (c *RestoreState) apply(tx *Tx) (string, error) {
	self := tx.Node(c.Node)
	switch {
	case tx.Cluster() == nil:
		return "", cause(cairn.ErrPrecondition, "the backup is of a cluster that has not been initialised")
	case self == nil:
		return "", missing(cairn.KindNode, c.Node)
	}
	for _, old := range slices.Collect(tx.Nodes()) {
		row := *old
		row.State, row.Lost = cairn.NodeDown, row.ID != c.Node
		row.Incarnation = max(tx.meta.At, row.Incarnation+1) // no data directory of before has a part in this cluster
		put(tx, tx.nodes, &row)
	}
	tx.letGo()
	for _, task := range slices.Collect(tx.RunningTasks("")) {
		if isDriven(task) {
			tx.abortTask(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the cluster was restored from a backup"})
		}
	}
	for _, share := range slices.Collect(tx.shares.all("")) {
		tx.question(share)
	}
	tx.event("cluster.restored", "", clusterRef(tx.Cluster()), self.Name, tx.meta.At-c.Taken)
	return string(c.Node), nil
}

// letGo forgets what may be quite different by now: what was being created may be in use, and what was in the recycle bin may have been restored. To go
// on by the old state could delete it.
func (tx *Tx) letGo() {
	for _, of := range slices.Collect(tx.groupSnapshots.all("")) {
		if of.State.Pending() {
			remove(tx, tx.groupSnapshots, string(of.ID))
		}
	}
	for _, snap := range slices.Collect(tx.Snapshots("")) {
		if snap.Status == cairn.StatusCreating {
			tx.dropSnapshot(snap)
		}
	}
	for _, binned := range []bool{false, true} { // copies that are being created go before what they come from
		for _, share := range slices.Collect(tx.shares.all("")) {
			if share.Status == cairn.StatusCreating && !binned || share.Bin.At != 0 && binned {
				tx.dropShare(share)
				tx.event("share.unmanaged/kept", share.Project, share.Ref(), share.Name)
			}
		}
	}
}

// question ends what is under way, and has all replicas say what they have.
func (tx *Tx) question(share *cairn.Share) {
	why := cairn.Fault{Code: cairn.FaultUnknown, At: tx.meta.At, Message: "the cluster was restored from a backup"}
	switch task := tx.Task(share.ID); {
	case !task.Running() || share.Status != cairn.StatusAvailable:
	case task.Kind == cairn.TaskPromote:
		tx.callOff(task, cairn.TaskFailed, why)
	case task.Kind == cairn.TaskExtend || task.Kind == cairn.TaskShrink:
		tx.endTask(task, cairn.TaskFailed, why)
		tx.undoResize(share, task)
	default:
		tx.endTask(task, cairn.TaskFailed, why)
		tx.handOver(share)
	}
	for _, old := range slices.Collect(tx.ReplicasOf(share.ID)) {
		row := *old
		row.Epoch, row.Generation = row.Epoch+epochsSince, row.Generation+1
		row.Want.Revert, row.Want.Sealed, row.Want.SyncTo, row.Want.Back = "", false, "", cairn.Keep{}
		row.Want.CheckOnly, row.Want.Discard = false, false
		if row.Role == cairn.RoleStandby {
			row.State = cairn.ReplicaOutOfSync
		}
		put(tx, tx.replicas, &row)
	}
	for _, old := range slices.Collect(tx.SnapshotsOf(share.ID)) {
		row := *old
		row.Scheduled = false // by the schedule they would all have expired at once
		put(tx, tx.snapshots, &row)
	}
	row := *tx.Share(share.ID)
	if row.Status == cairn.StatusAvailable {
		row.Restored = tx.meta.At
	}
	row.Fault = tx.faultOf(&row, tx.Replica(row.Active))
	put(tx, tx.shares, &row)
	tx.settleSnapshots(&row)
}

// comparing reports whether decisions about a share's snapshots must wait for compare. Until a replica has answered, the rows of its snapshots are
// those of the backup: it may have received any of them since.
func (v *View) comparing(share *cairn.Share) bool {
	return share.Restored != 0 && v.knows(comparedVersion)
}

// mayLead reports whether a replica may become the active one. One that is being removed would delete the data of an available share.
func (v *View) mayLead(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present || v.Share(r.Share).Status != cairn.StatusAvailable || !v.knows(comparedVersion)
}

// answered reports whether a replica has said what it has since the cluster was restored. That something could not be read is no answer.
func answered(r *cairn.Replica) bool {
	return r.Have.Generation == r.Generation && (r.Have.Fault.Healthy() || r.Have.Fault.Code == cairn.FaultMissing)
}

// silent returns a replica that has yet to say what it has, or nil.
func (v *View) silent(share *cairn.Share) *cairn.Replica {
	if share.Restored == 0 {
		return nil
	}
	for r := range v.ReplicasOf(share.ID) {
		if r.Want.Presence == cairn.Present && !answered(r) {
			return r
		}
	}
	return nil
}

// compare gives a share back to the replica with the newest data, when all have said what they have. No other one is taken back: what only it has it keeps
// before it follows.
func (tx *Tx) compare(id cairn.ShareID) {
	share := tx.Share(id)
	if share == nil || share.Restored == 0 {
		return
	}
	row := *share
	if tx.silent(share) != nil {
		row.Fault = tx.faultOf(&row, tx.Replica(row.Active))
		put(tx, tx.shares, &row)
		return
	}
	row.Restored = 0
	put(tx, tx.shares, &row)
	active := tx.Replica(share.Active)
	newest, certain := tx.newest(active)
	if newest.ID != active.ID {
		tx.lead(&row, newest, cairn.Keep{})
		tx.stand(tx.Share(id), tx.Replica(active.ID), cairn.ReplicaOutOfSync)
		tx.event("share.restored", share.Project, share.Ref(), share.Name, tx.Node(active.Node).Name, tx.Node(newest.Node).Name)
	}
	if tx.knows(comparedVersion) { // the active replica may have got its role from RemoveNode
		tx.leaveBehind(tx.Share(id), newest)
		tx.settleSnapshots(tx.Share(id))
	}
	for _, r := range slices.Collect(tx.ReplicasOf(id)) {
		if there(r) && r.Have.Sealed == "" && (r.ID != newest.ID || !certain) {
			tx.keepNewest(r)
		}
	}
	tx.takeSize(id, newest.Have.Size)
	tx.want(id, nil)
	row = *tx.Share(id)
	row.Fault = tx.faultOf(&row, tx.Replica(row.Active))
	put(tx, tx.shares, &row)
}

// newest returns the replica that was active last. It is not certain if several have everything up to the same sync point, and their pools cannot seal:
// that one of them seems to have taken over is also true of a standby that was rolled back, whose own data is older than what it has received.
func (tx *Tx) newest(active *cairn.Replica) (best *cairn.Replica, certain bool) {
	certain = true
	for r := range tx.ReplicasOf(active.Share) {
		switch order := compareFound(r, cmp.Or(best, r)); {
		case r.ID != active.ID && !tx.mayLead(r):
		case best == nil || order > 0:
			best, certain = r, true
		case order == 0:
			certain = best.Have.Epoch <= 1 // then roles have never changed
			if led := cmp.Compare(of(r.Have.Led), of(best.Have.Led)); led > 0 || led == 0 && r.ID == active.ID {
				best = r
			}
		}
	}
	return best, certain
}

// keepNewest has a replica keep what was written after its newest sync point, if there is anything. One that is active goes on from that point.
func (tx *Tx) keepNewest(r *cairn.Replica) {
	point := r.Have.Synced
	tx.wantOf(r, func(w *cairn.ReplicaWant) {
		if w.Keep == (cairn.Keep{}) {
			w.Keep = cairn.Keep{Snapshot: cairn.SnapshotID(fmt.Sprintf("%s-%d", r.ID, r.Epoch)), Base: point}
		}
		if r.Role == cairn.RoleActive {
			w.Revert = point
		}
	})
}

// there reports whether a replica is wanted, and was found.
func there(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Present && r.Have.Fault.Healthy()
}

// compareFound says which of two replicas was active later: in a later epoch, up to a later sync point, or because it is not sealed.
func compareFound(a, b *cairn.Replica) int {
	return cmp.Or(
		cmp.Compare(of(there(a)), of(there(b))),
		cmp.Compare(a.Have.Epoch, b.Have.Epoch),
		cmp.Compare(a.Have.Synced, b.Have.Synced),
		cmp.Compare(of(a.Have.Sealed == ""), of(b.Have.Sealed == "")),
	)
}

func of(yes bool) int {
	if yes {
		return 1
	}
	return 0
}

// takeSize takes over the size that a share was given after the backup, whatever quota and capacity say.
func (tx *Tx) takeSize(id cairn.ShareID, size int64) {
	row := *tx.Share(id)
	growth := size - row.Size
	if size == 0 || growth == 0 {
		return
	}
	for _, r := range slices.Collect(tx.ReplicasOf(id)) {
		if tx.charged(r) {
			tx.use(&row, cairn.Limits{Bytes: growth}, +1)
		}
		tx.takeBack(&row, r.Pool, -growth)
	}
	row.Size = size
	put(tx, tx.shares, &row)
	tx.want(id, func(w *cairn.ReplicaWant) { w.Size = size })
}
