package fsm

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// SetSize extends or shrinks a share, as Kind says: one that was decided about an older size never goes the other way. Quota
// and capacity for an extension are taken at once; those of a shrink are given back when it has happened.
type SetSize struct {
	ID   cairn.ShareID
	Kind cairn.TaskKind
	Size int64
	Task cairn.TaskID
}

// ResizeShare is SetSize in whichever direction it turns out to be. It is in older logs; nobody proposes it any more.
type ResizeShare struct {
	ID   cairn.ShareID
	Size int64
	Task cairn.TaskID
}

// RevertShare takes a share back to its newest snapshot. revertcheck.go has the steps.
type RevertShare struct {
	ID       cairn.ShareID
	Snapshot cairn.SnapshotID
	Task     cairn.TaskID
}

// UnmanageShare forgets a share and leaves its data in the pool under the name Release, without Cairn's mark.
type UnmanageShare struct {
	ID      cairn.ShareID
	Task    cairn.TaskID
	Release string
}

// StopTask ends a task of a share where that is possible: a resize that has not happened, a promotion whose target is not served, a move whose roles have not
// changed, a revert that has not started, or a manage, which leaves the object under its own name.
type StopTask struct {
	Share cairn.ShareID
	Task  cairn.TaskID
	// Overdue is how many nanoseconds a promotion has had: it fails, and says so. 0 if somebody cancels it.
	Overdue int64 `since:"3"`
}

// CancelTask is StopTask of whichever task is running. It is in older logs; nobody proposes it any more.
type CancelTask struct{ Share cairn.ShareID }

func (*SetSize) op() Op           { return OpSetSize }
func (c *SetSize) target() string { return "share/" + string(c.ID) }

func (*ResizeShare) op() Op           { return OpResizeShare }
func (c *ResizeShare) target() string { return "share/" + string(c.ID) }

func (*RevertShare) op() Op           { return OpRevertShare }
func (c *RevertShare) target() string { return "share/" + string(c.ID) }

func (*UnmanageShare) op() Op           { return OpUnmanageShare }
func (c *UnmanageShare) target() string { return "share/" + string(c.ID) }

func (*StopTask) op() Op           { return OpStopTask }
func (c *StopTask) target() string { return "share/" + string(c.Share) }

func (*CancelTask) op() Op           { return OpCancelTask }
func (c *CancelTask) target() string { return "share/" + string(c.Share) }

func (c *ResizeShare) apply(tx *Tx) (string, error) {
	next := SetSize{c.ID, cairn.TaskShrink, c.Size, c.Task}
	if share := tx.Share(c.ID); share != nil && c.Size > share.Size {
		next.Kind = cairn.TaskExtend
	}
	return next.apply(tx)
}

func (c *SetSize) apply(tx *Tx) (string, error) {
	if err := cairn.CheckSize(c.Size); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	kind := cairn.TaskExtend // checkDirection rejects a kind that is no resize
	if c.Kind == cairn.TaskShrink {
		kind = c.Kind
	}
	share, err := tx.admit(c.ID, kind)
	if err != nil {
		return "", err
	}
	if err := c.checkDirection(share); err != nil {
		return "", err
	}
	if clone := tx.uncut(share); clone != nil { // it is as large as the share was
		return "", tx.copying(share, clone)
	}
	if share.Volume() && c.Kind == cairn.TaskShrink {
		return "", cause(cairn.ErrNotSupported, "%s: a volume cannot shrink, because Cairn does not know which part of it is in use", share.Ref())
	}
	if err := checkSectorMultiple(share, c.Size); err != nil {
		return "", err
	}
	if err := tx.needs(share, cairn.CapResize); err != nil {
		return "", err
	}
	task := &cairn.Task{ID: c.Task, Kind: c.Kind, Size: c.Size}
	if growth := c.Size - share.Size; growth > 0 {
		if err := tx.reserveGrowth(share, growth); err != nil {
			return "", err
		}
	}
	tx.startTask(share, task)
	tx.want(c.ID, func(w *cairn.ReplicaWant) { w.Size = c.Size })
	tx.event("share."+resizeVerb[task.Kind].running, share.Project, share.Ref(), share.Name, share.Size, c.Size)
	return string(c.Task), nil
}

// checkDirection refuses an extend that would shrink, and the other way round. No resize is running, so the size that the
// share has is the one that is wanted.
func (c *SetSize) checkDirection(share *cairn.Share) error {
	has, wants := cairn.FormatSize(share.Size), cairn.FormatSize(c.Size)
	switch {
	case c.Size == share.Size:
		return cause(cairn.ErrInvalid, "%s: already has %s; extend it to a larger size, or shrink it to a smaller one", share.Ref(), has)
	case c.Kind != cairn.TaskExtend && c.Kind != cairn.TaskShrink:
		return cause(cairn.ErrInvalid, "%s: %q is no way to resize it", share.Ref(), c.Kind)
	case c.Kind == cairn.TaskExtend && c.Size < share.Size:
		return cause(cairn.ErrInvalid, "%s: has %s, so it cannot be extended to %s; name a larger size, or shrink it", share.Ref(), has, wants)
	case c.Kind == cairn.TaskShrink && c.Size > share.Size:
		return cause(cairn.ErrInvalid, "%s: has %s, so it cannot be shrunk to %s; name a smaller size, or extend it", share.Ref(), has, wants)
	}
	return nil
}

var resizeVerb = map[cairn.TaskKind]struct{ running, done string }{
	cairn.TaskExtend: {"extending", "extended"},
	cairn.TaskShrink: {"shrinking", "shrunk"},
}

// reserveGrowth takes quota and capacity for an extension before it begins, so that it cannot run out of them halfway.
func (tx *Tx) reserveGrowth(s *cairn.Share, growth int64) error {
	for _, r := range slices.Collect(tx.ReplicasOf(s.ID)) { // a promise may purge other shares
		if tx.charged(r) {
			if err := tx.charge(s, cairn.Limits{Bytes: growth}); err != nil {
				return err
			}
		}
		if err := tx.promise(tx.Pool(r.Pool), growth); err != nil {
			return err
		}
	}
	return nil
}

// returnGrowth gives back what a resize had reserved above the size that the share now has.
func (tx *Tx) returnGrowth(s *cairn.Share, growth int64) {
	for r := range tx.ReplicasOf(s.ID) {
		if tx.charged(r) {
			tx.giveBack(s, cairn.Limits{Bytes: growth})
		}
		tx.takeBack(s, r.Pool, growth)
	}
}

// waitsFor reports whether a resize waits for the replica: for the active one always, for others while they are there and
// their node is up. One that comes back later learns what is wanted then.
func (tx *Tx) waitsFor(s *cairn.Share, r *cairn.Replica) bool {
	return r.ID == s.Active ||
		r.Have.Presence == cairn.Present && r.Want.Presence == cairn.Present && tx.Node(r.Node).State == cairn.NodeUp
}

// everywhere reports whether the share is served, and all replicas that a resize waits for have the size.
func (tx *Tx) everywhere(s *cairn.Share) bool {
	if have := tx.Replica(s.Active).Have; have.Presence != cairn.Present || !have.Fault.Healthy() {
		return false
	}
	for r := range tx.ReplicasOf(s.ID) {
		if tx.waitsFor(s, r) && r.Have.Size != r.Want.Size {
			return false
		}
	}
	return true
}

// settleResize ends a resize that has waited for a replica which does not count any more.
func (tx *Tx) settleResize(id cairn.ShareID) {
	task := tx.Task(id)
	if !task.Running() || task.Kind != cairn.TaskExtend && task.Kind != cairn.TaskShrink {
		return
	}
	row := *tx.Share(id)
	if !tx.everywhere(&row) {
		return
	}
	tx.resized(&row, task)
	put(tx, tx.shares, &row)
	if tx.handOver(&row) {
		tx.want(id, nil)
	}
}

// resized grants the size that was wanted. What a shrink frees is given back only now: until now it was in use.
func (tx *Tx) resized(share *cairn.Share, task *cairn.Task) {
	if freed := share.Size - task.Size; freed > 0 {
		tx.returnGrowth(share, freed)
	}
	share.Size = task.Size
	tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
	tx.event("share."+resizeVerb[task.Kind].done, share.Project, share.Ref(), share.Name, share.Size)
}

// taskFault is what keeps a task from getting on: a fault of a replica that it waits for, the active one's first.
func (tx *Tx) taskFault(s *cairn.Share, t *cairn.Task) cairn.Fault {
	if fault := tx.Replica(s.Active).Have.Fault; !fault.Healthy() {
		return fault
	}
	for r := range tx.ReplicasOf(s.ID) {
		resizes := (t.Kind == cairn.TaskExtend || t.Kind == cairn.TaskShrink) && tx.waitsFor(s, r)
		if (resizes || t.Replica == r.ID) && !r.Have.Fault.Healthy() {
			return r.Have.Fault
		}
	}
	return cairn.Fault{}
}

func (c *RevertShare) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	share, err := tx.admit(c.ID, cairn.TaskRevert)
	if err != nil {
		return "", err
	}
	snap := tx.Snapshot(c.Snapshot)
	if snap == nil || snap.Share != c.ID {
		return "", fmt.Errorf("%s: %w", share.Ref(), missing(cairn.KindSnapshot, c.Snapshot))
	}
	if !tx.Type(share.Type).Revert {
		return "", cause(cairn.ErrNotSupported, "%s: type %s does not offer revert", share.Ref(), share.Type)
	}
	if err := tx.needs(share, cairn.CapRevert); err != nil {
		return "", err
	}
	if err := tx.detached(share); err != nil {
		return "", err
	}
	switch newest := tx.newestSnapshot(c.ID); {
	case snap.Diverged:
		return "", cause(cairn.ErrPrecondition, "%s: snapshot %s is not on the active replica; create a share from it instead", share.Ref(), snap.Name)
	case newest.ID != snap.ID:
		return "", cause(cairn.ErrPrecondition, "%s: can only be reverted to its newest snapshot, which is %s (%s), not %s",
			share.Ref(), newest.Name, newest.Status, snap.Name)
	case snap.Status != cairn.StatusAvailable:
		return "", cause(cairn.ErrPrecondition, "%s: the newest snapshot %s is %s", share.Ref(), snap.Name, snap.Status)
	case snap.Size > share.Size:
		return "", cause(cairn.ErrPrecondition, "%s: snapshot %s has size %s; extend the share to that size first", share.Ref(), snap.Name, cairn.FormatSize(snap.Size))
	}
	if err := tx.checkRevert(share, snap); err != nil {
		return "", err
	}
	tx.startTask(share, &cairn.Task{ID: c.Task, Kind: cairn.TaskRevert, Snapshot: snap.ID})
	// Only the active one goes back: the others follow it, as they follow every write.
	tx.wantOf(tx.Replica(share.Active), func(w *cairn.ReplicaWant) { w.Revert, w.CheckOnly = snap.ID, tx.knows(checkedRevertVersion) })
	tx.event("share.reverting", share.Project, share.Ref(), share.Name, snap.Name)
	return string(c.Task), nil
}

func (c *UnmanageShare) apply(tx *Tx) (string, error) {
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	if err := checkObjectName(c.Release); err != nil {
		return "", err
	}
	share, err := tx.admit(c.ID, cairn.TaskUnmanage)
	if err != nil {
		return "", err
	}
	if err := tx.ungrouped(share); err != nil {
		return "", err
	}
	if err := tx.noSnapshots(share); err != nil {
		return "", err
	}
	if first(tx.InstancesOn(share.Active)) != nil { // the snapshot that a copy was made from; it is being deleted
		return "", cause(cairn.ErrBusy, "%s: was copied just now; try again in a moment", share.Ref())
	}
	if err := tx.detached(share); err != nil {
		return "", err
	}
	if n := len(slices.Collect(tx.ReplicasOf(c.ID))); n > 1 {
		return "", cause(cairn.ErrPrecondition, "%s: has %d replicas; remove all but the active one first", share.Ref(), n)
	}
	if err := tx.needs(share, cairn.CapAdopt); err != nil {
		return "", err
	}
	row := *share
	if err := become(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
		return "", err
	}
	put(tx, tx.shares, &row)
	tx.startTask(&row, &cairn.Task{ID: c.Task, Kind: cairn.TaskUnmanage})
	tx.release(c.ID, c.Release)
	tx.event("share.unmanaging", row.Project, row.Ref(), row.Name, c.Release)
	return string(c.Task), nil
}

// release wants the objects of a share to stay in their pools under a name, without Cairn's mark.
func (tx *Tx) release(share cairn.ShareID, name string) {
	tx.want(share, func(w *cairn.ReplicaWant) { w.Presence, w.Release = cairn.Released, name })
}

func (c *CancelTask) apply(tx *Tx) (string, error) {
	next := StopTask{Share: c.Share}
	if task := tx.Task(c.Share); task.Running() {
		next.Task = task.ID
	}
	return next.apply(tx)
}

func (c *StopTask) apply(tx *Tx) (string, error) {
	if task := tx.running.get(string(c.Task)); task != nil && task.Share == c.Share {
		return string(c.Task), tx.cancelTask(task)
	}
	share, task, move := tx.Share(c.Share), tx.Task(c.Share), tx.Move(c.Share)
	switch {
	case share == nil:
		return "", missing(cairn.KindShare, c.Share)
	case move.Running() && move.ID == c.Task:
		if err := tx.stopMove(share, move); err != nil {
			return "", err
		}
		tx.event("task.cancelled", share.Project, share.Ref(), cairn.TaskMove, share.Name)
		return string(move.ID), nil
	case !task.Running():
		return "", cause(cairn.ErrPrecondition, "%s: no task is running", share.Ref())
	case task.ID != c.Task:
		return "", cause(cairn.ErrPrecondition, "%s: task %s is no longer running; task %s (%s) is", share.Ref(), c.Task, task.ID, task.Kind)
	}
	row := *share
	switch task.Kind {
	case cairn.TaskExtend, cairn.TaskShrink:
		tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
		tx.undoResize(&row, task)
	case cairn.TaskRestore, cairn.TaskImport:
		tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
	case cairn.TaskManage:
		if err := become(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
			return "", err
		}
		row.Group = ""
		put(tx, tx.shares, &row)
		tx.endTask(task, cairn.TaskCancelled, cairn.Fault{})
		if active := tx.Replica(row.Active); !isFound(active) {
			tx.release(row.ID, active.Want.Adopt)
		} else if err := tx.letBe(&row); err != nil {
			return "", err
		}
	case cairn.TaskPromote:
		if row.Active == task.Replica {
			return string(task.ID), tx.stopChangedPromotion(task, time.Duration(c.Overdue))
		}
		if c.Overdue > 0 {
			tx.callOff(task, cairn.TaskFailed, tx.overdue(task, time.Duration(c.Overdue)))
			return string(task.ID), nil
		}
		tx.callOff(task, cairn.TaskCancelled, cairn.Fault{})
	default:
		if !tx.abortRevert(share.ID, cairn.TaskCancelled, cairn.Fault{}) {
			return "", cause(cairn.ErrPrecondition, "%s: task %s (%s) may be half done and cannot be cancelled", share.Ref(), task.ID, task.Kind)
		}
	}
	tx.event("task.cancelled", row.Project, row.Ref(), task.Kind, row.Name)
	return string(task.ID), nil
}

// undoResize wants the size that the share has, gives back what an extension had reserved, and hands over the access rules
// that had to wait.
func (tx *Tx) undoResize(s *cairn.Share, task *cairn.Task) {
	if growth := task.Size - s.Size; growth > 0 {
		tx.returnGrowth(s, growth)
	}
	tx.handOver(s)
	tx.want(s.ID, func(w *cairn.ReplicaWant) { w.Size = s.Size })
}
