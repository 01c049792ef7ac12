package fsm

import (
	"cmp"
	"slices"

	"github.com/cairn-storage/cairn"
)

// groupSnapshotOperation leaves a failover to failPendingGroupSnapshot, because a scheduled group
// snapshot has no task record.
func groupSnapshotOperation() *Operation {
	return &Operation{
		Kind:       cairn.TaskGroupSnapshot,
		Runner:     RunByReplicas,
		Steps:      []string{string(cairn.GroupSnapshotCreating), string(cairn.GroupSnapshotCutting), string(cairn.GroupSnapshotCut)},
		Activity:   "creating",
		Outcome:    "available",
		Advice:     "no snapshot was kept, so you can repeat the command",
		requests:   []Command{&CreateGroupSnapshot{}},
		succeeds:   "the snapshots of all members are available",
		noReturn:   "none",
		effect:     changesInPlace,
		lock:       &lock{allows: changesRules | deletesShare | readsData | harmless, check: (*View).checkNoPendingGroupSnapshot},
		hasNoShare: true,
		progress:   (*View).deriveGroupSnapshotTaskState,
		waitsFor:   (*View).waitsForMemberSnapshots,
		permanent:  permanentFaults{text: "fails"},
		abort:      (*Tx).endTask,
		cancel:     cancelByRequest("yes; the snapshots are deleted", (*View).undoGroupSnapshot),
		failover:   failoverReaction{text: "fails"},
	}
}

func (v *View) waitsForMemberSnapshots(t *cairn.Task) string {
	if groupSnap := v.GroupSnapshot(cairn.GroupSnapshotID(t.Subject)); groupSnap != nil {
		for _, id := range groupSnap.Snapshots {
			if snap := v.Snapshot(id); snap != nil && snap.Status == cairn.StatusCreating {
				return v.waitsForSnapshotInstances(&cairn.Task{Share: snap.Share, Subject: string(id)})
			}
		}
	}
	return ""
}

// A group snapshot is taken in steps. Its coordinator is the node of the first member's active
// replica. The coordinator reads the current state from the rows and proposes the next command:
//
//	creating   CreateGroupSnapshot: each member is locked and has a snapshot row,
//	           which the replica's reconciler ignores
//	cutting    CutGroupSnapshot: the coordinator takes the snapshots; a coordinator that
//	           finds this state without having started it fails the group snapshot
//	cut        CommitGroupSnapshot: all snapshots are of one point in time; standbys
//	           receive them like any other snapshot
//	available  every in-sync replica has its snapshot; until then none is available
//
// The group snapshot fails if the coordinator proposes FailGroupSnapshot, a member's node goes
// down, a member's active replica changes, or one of the snapshots is removed. All its snapshots
// are then deleted.

// CreateGroupSnapshot starts a snapshot of all members of a group. It sets Project, State,
// Snapshots, Order and CreatedAt of Snapshot. It replaces a failed group snapshot of the same name.
type CreateGroupSnapshot struct {
	Snapshot cairn.GroupSnapshot
	Members  []MemberSnapshot
}

// MemberSnapshot assigns a snapshot ID to one member of a group snapshot.
type MemberSnapshot struct {
	Share    cairn.ShareID
	Snapshot cairn.SnapshotID
}

// CutGroupSnapshot records that a node is about to take the members' snapshots. The node proceeds
// only if the command succeeds.
type CutGroupSnapshot struct {
	Node cairn.NodeID
	ID   cairn.GroupSnapshotID
}

// CommitGroupSnapshot records that all members' snapshots were taken at one point in time, just
// after At.
type CommitGroupSnapshot struct {
	Node cairn.NodeID
	ID   cairn.GroupSnapshotID
	At   int64
	Held int64
	Cuts []Cut
}

// Cut identifies a member's snapshot, the active replica that took it, and that replica's epoch.
type Cut struct {
	Snapshot cairn.SnapshotID
	Replica  cairn.ReplicaID
	Epoch    uint64
}

// FailGroupSnapshot records why the members' snapshots could not be taken at one point in time.
type FailGroupSnapshot struct {
	Node  cairn.NodeID
	ID    cairn.GroupSnapshotID
	Fault cairn.Fault
}

// UpdateGroupSnapshot changes a group snapshot, but not its members. A nil field is left unchanged.
type UpdateGroupSnapshot struct {
	ID          cairn.GroupSnapshotID
	DisplayName *string
	Description *string
}

// DeleteGroupSnapshot deletes a group snapshot and the snapshots of all its members.
type DeleteGroupSnapshot struct{ ID cairn.GroupSnapshotID }

func (*CreateGroupSnapshot) opCode() Op { return OpCreateGroupSnapshot }
func (c *CreateGroupSnapshot) idempotencyTarget() string {
	return "group/" + string(c.Snapshot.Group) + "/snapshot/" + c.Snapshot.Name
}

func (*CutGroupSnapshot) opCode() Op                  { return OpCutGroupSnapshot }
func (c *CutGroupSnapshot) idempotencyTarget() string { return "groupsnapshot/" + string(c.ID) }

func (*CommitGroupSnapshot) opCode() Op                  { return OpCommitGroupSnapshot }
func (c *CommitGroupSnapshot) idempotencyTarget() string { return "groupsnapshot/" + string(c.ID) }

func (*FailGroupSnapshot) opCode() Op                  { return OpFailGroupSnapshot }
func (c *FailGroupSnapshot) idempotencyTarget() string { return "groupsnapshot/" + string(c.ID) }

func (*UpdateGroupSnapshot) opCode() Op                  { return OpUpdateGroupSnapshot }
func (c *UpdateGroupSnapshot) idempotencyTarget() string { return "groupsnapshot/" + string(c.ID) }

func (*DeleteGroupSnapshot) opCode() Op                  { return OpDeleteGroupSnapshot }
func (c *DeleteGroupSnapshot) idempotencyTarget() string { return "groupsnapshot/" + string(c.ID) }

func (c *CreateGroupSnapshot) apply(tx *Tx) (string, error) {
	row := c.Snapshot
	group, err := c.validate(tx)
	if err != nil {
		return "", err
	}
	row.Project, row.State, row.Snapshots, row.CreatedAt = group.Project, cairn.GroupSnapshotCreating, nil, tx.meta.At
	row.Cutter, row.Held, row.Fault, row.Creator = "", 0, cairn.Fault{}, tx.meta.Creator
	row.Order = tx.nextGroupSnapshotOrder(group.ID)
	for _, m := range c.Members {
		row.Snapshots = append(row.Snapshots, m.Snapshot)
	}
	if len(c.Members) == 0 {
		row.State = cairn.GroupSnapshotAvailable
	}
	putRow(tx, tx.groupSnapshots, &row)
	for _, m := range c.Members {
		share := tx.Share(m.Share)
		if node := tx.Node(tx.Replica(share.Active).Node); node.State != cairn.NodeUp {
			return "", wrapf(cairn.ErrPrecondition, "%s: node %s, which has it, is %s", share.Ref(), node.Name, node.State)
		}
		if err := tx.checkHostsCanPause(share, "a group snapshot"); err != nil {
			return "", err
		}
		one := CreateSnapshot{cairn.Snapshot{
			ID: m.Snapshot, Share: m.Share, Name: row.Name, DisplayName: row.DisplayName, Description: row.Description, Metadata: row.Metadata, GroupSnapshot: row.ID,
			LockedFor: row.LockedFor,
		}}
		if _, err := one.apply(tx); err != nil {
			return "", err
		}
	}
	tx.emitEvent("groupsnapshot.creating", row.Project, tx.GroupSnapshotRef(&row), row.Name, group.Name)
	return string(row.ID), nil
}

// validate checks the new group snapshot's ID, name and members, and returns its group. It removes
// a failed group snapshot of the same name.
func (c *CreateGroupSnapshot) validate(tx *Tx) (*cairn.Group, error) {
	row, group := &c.Snapshot, tx.Group(c.Snapshot.Group)
	if err := checkID(cairn.KindGroupSnapshot, row.ID); err != nil {
		return nil, err
	}
	if group == nil {
		return nil, notFoundError(cairn.KindGroup, row.Group)
	}
	if tx.GroupSnapshot(row.ID) != nil {
		return nil, wrapf(cairn.ErrExists, "group snapshot %s: that identifier is taken", row.ID)
	}
	if err := checkAnnotations(row.Annotations, MaxAnnotationBytes); err != nil {
		return nil, err
	}
	if err := tx.checkLockDuration(row.LockedFor); err != nil && !row.Scheduled {
		return nil, err
	}
	var requested []cairn.ShareID
	for _, m := range c.Members {
		requested = append(requested, m.Share)
	}
	// A group with a type exists before its members do, so its snapshots may be empty. The rows of
	// the members' snapshots validate the texts of the others.
	if group.Type != "" && len(requested) == 0 && firstRow(tx.Members(group.ID)) == nil {
		if err := cmp.Or(cairn.CheckName("snapshot", row.Name), tx.checkDetails(row.DisplayName, row.Description, row.Metadata, nil)); err != nil {
			return nil, err
		}
	} else if err := tx.checkMembersMatch(group, requested); err != nil {
		return nil, err
	}
	for old := range tx.GroupSnapshots(group.ID) {
		switch {
		case old.Name != row.Name:
		case old.State == cairn.GroupSnapshotError:
			removeRow(tx, tx.groupSnapshots, string(old.ID))
			return group, nil
		default:
			return nil, wrapf(cairn.ErrExists, "%s: has a snapshot %s", group.Ref(), row.Name)
		}
	}
	return group, nil
}

func (c *UpdateGroupSnapshot) apply(tx *Tx) (string, error) {
	old := tx.GroupSnapshot(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindGroupSnapshot, c.ID)
	}
	row := *old
	if c.DisplayName != nil {
		row.DisplayName = c.DisplayName
	}
	if c.Description != nil {
		row.Description = *c.Description
	}
	putRow(tx, tx.groupSnapshots, &row)
	return string(c.ID), tx.checkDetails(row.DisplayName, row.Description, nil, nil)
}

// isInNewGroupSnapshot reports whether the snapshot is a member of a group snapshot that is being
// created.
func (tx *Tx) isInNewGroupSnapshot(row *cairn.Snapshot) bool {
	groupSnap := tx.GroupSnapshot(row.GroupSnapshot)
	return groupSnap != nil && groupSnap.State == cairn.GroupSnapshotCreating && slices.Contains(groupSnap.Snapshots, row.ID)
}

func (c *CutGroupSnapshot) apply(tx *Tx) (string, error) {
	old, err := tx.pendingGroupSnapshot(c.ID, c.Node)
	if err != nil {
		return "", err
	}
	if old.State != cairn.GroupSnapshotCreating {
		return "", wrapf(cairn.ErrStale, "%s: is %s", tx.GroupSnapshotRef(old), old.State)
	}
	row := *old
	row.State, row.Cutter = cairn.GroupSnapshotCutting, c.Node
	putRow(tx, tx.groupSnapshots, &row)
	return string(c.ID), nil
}

// pendingGroupSnapshot returns a group snapshot that is not yet committed. It fails unless the node
// is the snapshot's coordinator.
func (tx *Tx) pendingGroupSnapshot(id cairn.GroupSnapshotID, node cairn.NodeID) (*cairn.GroupSnapshot, error) {
	old := tx.GroupSnapshot(id)
	switch {
	case old == nil:
		return nil, notFoundError(cairn.KindGroupSnapshot, id)
	case !old.State.Pending():
		return nil, wrapf(cairn.ErrStale, "%s: is %s", tx.GroupSnapshotRef(old), old.State)
	case tx.GroupSnapshotCoordinator(old) != node:
		return nil, wrapf(cairn.ErrStale, "%s: node %s does not have its first member", tx.GroupSnapshotRef(old), node)
	}
	return old, nil
}

func (c *CommitGroupSnapshot) apply(tx *Tx) (string, error) {
	old, err := tx.pendingGroupSnapshot(c.ID, c.Node)
	if err != nil {
		return "", err
	}
	if old.State != cairn.GroupSnapshotCutting || old.Cutter != c.Node {
		return "", wrapf(cairn.ErrStale, "%s: node %s is not taking it", tx.GroupSnapshotRef(old), c.Node)
	}
	if c.Held < 0 || c.At <= 0 {
		return "", wrapf(cairn.ErrInvalid, "%s: quiesce duration %d or start time %d is out of range", tx.GroupSnapshotRef(old), c.Held, c.At)
	}
	row := *old
	row.State, row.CreatedAt, row.Held = cairn.GroupSnapshotCut, c.At, c.Held
	putRow(tx, tx.groupSnapshots, &row)
	var cut []cairn.SnapshotID
	for _, one := range c.Cuts {
		if err := tx.recordMemberSnapshot(&row, one); err != nil {
			return "", err
		}
		cut = append(cut, one.Snapshot)
	}
	if !slices.Equal(cut, row.Snapshots) {
		return "", wrapf(cairn.ErrInvalid, "%s: has the snapshots %v, but %v were taken", tx.GroupSnapshotRef(old), row.Snapshots, cut)
	}
	return string(c.ID), tx.updateGroupSnapshotStatus(c.ID)
}

func (tx *Tx) nextGroupSnapshotOrder(group cairn.GroupID) uint64 {
	if !tx.hasVersion(clockVersion) {
		return 0
	}
	var last uint64
	for gs := range tx.GroupSnapshots(group) {
		last = max(last, gs.Order)
	}
	return last + 1
}

// recordMemberSnapshot records a member's snapshot as present on the active replica. The replica
// therefore never takes it again, and reports a fault if it disappears.
func (tx *Tx) recordMemberSnapshot(row *cairn.GroupSnapshot, cut Cut) error {
	snap, instance, replica := tx.Snapshot(cut.Snapshot), tx.Instance(cut.Snapshot, cut.Replica), tx.Replica(cut.Replica)
	if snap == nil || instance == nil || snap.GroupSnapshot != row.ID || replica.Role != cairn.RoleActive || replica.Epoch != cut.Epoch {
		return wrapf(cairn.ErrStale, "%s: snapshot %s was taken on replica %s in epoch %d, which is not the active one", tx.GroupSnapshotRef(row), cut.Snapshot, cut.Replica, cut.Epoch)
	}
	instanceRow, snapRow := *instance, *snap
	instanceRow.Have, snapRow.CreatedAt = cairn.Present, row.CreatedAt
	putRow(tx, tx.instances, &instanceRow)
	putRow(tx, tx.snapshots, &snapRow)
	return nil
}

func (c *FailGroupSnapshot) apply(tx *Tx) (string, error) {
	old, err := tx.pendingGroupSnapshot(c.ID, c.Node)
	if err != nil {
		return "", err
	}
	if c.Fault.Healthy() {
		return "", wrapf(cairn.ErrInvalid, "%s: a failure needs a reason", tx.GroupSnapshotRef(old))
	}
	tx.failGroupSnapshot(old, c.Fault)
	return string(c.ID), nil
}

// failGroupSnapshot records the fault of a group snapshot and deletes the snapshots of all members.
func (tx *Tx) failGroupSnapshot(old *cairn.GroupSnapshot, fault cairn.Fault) {
	row := *old
	row.State, row.Snapshots, row.Fault = cairn.GroupSnapshotError, nil, tx.mergeFault(old.Fault, fault)
	putRow(tx, tx.groupSnapshots, &row)
	tx.deleteMemberSnapshots(old)
	tx.emitEvent("groupsnapshot.failed", row.Project, tx.GroupSnapshotRef(&row), row.Name, tx.Group(row.Group).Name, row.Fault.Message)
}

// deleteMemberSnapshots deletes the remaining member snapshots of a group snapshot.
func (tx *Tx) deleteMemberSnapshots(groupSnap *cairn.GroupSnapshot) {
	for _, id := range groupSnap.Snapshots {
		snap := tx.Snapshot(id)
		if snap == nil || snap.GroupSnapshot != groupSnap.ID {
			continue
		}
		tx.startSnapshotRemoval(snap, cairn.Absent)
		tx.updateAllDesiredStates(snap.Share, nil)
	}
}

// failPendingGroupSnapshot fails the uncommitted group snapshot that includes the share, if any. It
// is called when the share's node goes down or its active replica changes.
func (tx *Tx) failPendingGroupSnapshot(share *cairn.Share, why cairn.Fault) {
	if pending := tx.pendingGroupSnapshotOf(share.ID); pending != nil {
		why.Message = share.Ref().String() + ": " + why.Message
		tx.failGroupSnapshot(pending, why)
	}
}

// pendingGroupSnapshotOf returns the uncommitted group snapshot that includes the share, or nil.
// There is at most one, because it locks the share.
func (v *View) pendingGroupSnapshotOf(id cairn.ShareID) *cairn.GroupSnapshot {
	if v.groupSnapshots.raw.len() == 0 {
		return nil
	}
	for snap := range v.SnapshotsOf(id) {
		if groupSnap := v.GroupSnapshot(snap.GroupSnapshot); groupSnap != nil && groupSnap.State.Pending() {
			return groupSnap
		}
	}
	return nil
}

// failGroupSnapshotOf fails a group snapshot because one of its member snapshots is being removed.
// It does nothing if the group snapshot is already available or has failed.
func (tx *Tx) failGroupSnapshotOf(snap *cairn.Snapshot) {
	groupSnap := tx.GroupSnapshot(snap.GroupSnapshot)
	if groupSnap == nil || groupSnap.State == cairn.GroupSnapshotAvailable || groupSnap.State == cairn.GroupSnapshotError {
		return
	}
	rest := *groupSnap
	rest.Snapshots = slices.DeleteFunc(slices.Clone(groupSnap.Snapshots), func(id cairn.SnapshotID) bool { return id == snap.ID })
	tx.failGroupSnapshot(&rest, cairn.Fault{Code: cairn.FaultMissing, Message: tx.Share(snap.Share).Ref().String() + ": its snapshot was lost before the others were complete"})
}

// updateGroupSnapshotStatus makes a group snapshot and its member snapshots available once all of
// them are complete.
func (tx *Tx) updateGroupSnapshotStatus(id cairn.GroupSnapshotID) error {
	old := tx.GroupSnapshot(id)
	if old == nil || old.State != cairn.GroupSnapshotCut {
		return nil
	}
	for _, one := range old.Snapshots {
		if !tx.isSnapshotComplete(tx.Snapshot(one)) {
			return nil
		}
	}
	row := *old
	row.State = cairn.GroupSnapshotAvailable
	putRow(tx, tx.groupSnapshots, &row)
	for _, one := range row.Snapshots {
		snap := tx.Snapshot(one)
		if err := tx.updateSnapshotStatus(tx.Share(snap.Share), snap); err != nil {
			return err
		}
	}
	tx.emitEvent("groupsnapshot.created", row.Project, tx.GroupSnapshotRef(&row), row.Name, tx.Group(row.Group).Name, row.Held)
	return nil
}

func (c *DeleteGroupSnapshot) apply(tx *Tx) (string, error) {
	old := tx.GroupSnapshot(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindGroupSnapshot, c.ID)
	}
	for _, id := range old.Snapshots {
		if snap := tx.Snapshot(id); snap != nil {
			if err := tx.checkSnapshotUnused(snap); err != nil {
				return "", err
			}
		}
	}
	removeRow(tx, tx.groupSnapshots, string(c.ID))
	tx.deleteMemberSnapshots(old)
	tx.emitEvent("groupsnapshot.deleted", old.Project, tx.GroupSnapshotRef(old), old.Name, tx.Group(old.Group).Name)
	return string(c.ID), nil
}

// GroupSnapshotRef returns a reference to a group snapshot, named "group/snapshot".
func (v *View) GroupSnapshotRef(s *cairn.GroupSnapshot) cairn.Ref {
	return cairn.Ref{Kind: cairn.KindGroupSnapshot, ID: string(s.ID), Name: v.Group(s.Group).Name + "/" + s.Name}
}

// GroupSnapshotCoordinator returns the node that takes a group snapshot: the node of its first
// member's active replica. It returns "" if the first member's snapshot no longer exists.
func (v *View) GroupSnapshotCoordinator(s *cairn.GroupSnapshot) cairn.NodeID {
	if len(s.Snapshots) == 0 {
		return ""
	}
	first := v.Snapshot(s.Snapshots[0])
	if first == nil {
		return ""
	}
	return v.Replica(v.Share(first.Share).Active).Node
}

// IsInGroupSnapshot reports whether a snapshot belongs to a group snapshot. Only the group's
// coordinator node takes such a snapshot; the replica's reconciler never does.
func (v *View) IsInGroupSnapshot(id cairn.SnapshotID) bool {
	snap := v.Snapshot(id)
	return snap != nil && snap.GroupSnapshot != ""
}

func (v *View) checkNoPendingGroupSnapshot(s *cairn.Share) error {
	if groupSnap := v.pendingGroupSnapshotOf(s.ID); groupSnap != nil {
		return wrapf(cairn.ErrBusy, "%s: snapshot %s of group %s is being created", s.Ref(), groupSnap.Name, v.Group(groupSnap.Group).Name)
	}
	return nil
}

func (v *View) deriveGroupSnapshotTaskState(t *cairn.Task, _ *cairn.Share) derivedTaskState {
	groupSnap := v.GroupSnapshot(cairn.GroupSnapshotID(t.Subject))
	switch {
	case groupSnap == nil:
		return failedTaskState(cairn.FaultMissing, "was deleted before it was complete")
	case groupSnap.State == cairn.GroupSnapshotError:
		return derivedTaskState{state: cairn.TaskFailed, fault: groupSnap.Fault}
	}
	return runningTaskState(groupSnap.State, cairn.Fault{}).succeedIf(groupSnap.State == cairn.GroupSnapshotAvailable)
}

func (*View) undoGroupSnapshot(t *cairn.Task) Command {
	return &DeleteGroupSnapshot{ID: cairn.GroupSnapshotID(t.Subject)}
}

func (c *CreateGroupSnapshot) task(tx *Tx, id string) (t taskSpec) {
	t.Kind, t.Project, t.Subject = cairn.TaskGroupSnapshot, tx.Group(c.Snapshot.Group).Project, id
	return t
}

func (c *DeleteGroupSnapshot) taskBeforeRemoval(tx *Tx) (t taskSpec) {
	groupSnap := tx.GroupSnapshot(c.ID)
	if groupSnap == nil {
		return t
	}
	t.Kind, t.Project, t.Subject = cairn.TaskDeleteSnapshot, groupSnap.Project, string(groupSnap.ID)
	for _, id := range groupSnap.Snapshots {
		if snap := tx.Snapshot(id); snap != nil && snap.GroupSnapshot == groupSnap.ID {
			t.subtasks = append(t.subtasks, tx.newShareTaskSpec(cairn.TaskDeleteSnapshot, snap.Share, string(id)))
		}
	}
	return t
}
