package fsm

import (
	"github.com/cairn-storage/cairn"
)

// CutScheduledGroup starts a group snapshot that is due according to the group's schedule. The
// group's coordinator node proposes it. After must equal Group.Scheduled, so duplicate proposals
// from any node create only one snapshot.
type CutScheduledGroup struct {
	Node     cairn.NodeID
	Snapshot cairn.GroupSnapshot
	Members  []MemberSnapshot
	After    int64
}

// ExpireGroupSnapshot deletes a scheduled group snapshot that the schedule no longer retains.
type ExpireGroupSnapshot struct {
	Node cairn.NodeID
	ID   cairn.GroupSnapshotID
}

func (*CutScheduledGroup) opCode() Op                  { return OpCutScheduledGroup }
func (c *CutScheduledGroup) idempotencyTarget() string { return "group/" + string(c.Snapshot.Group) }

func (*ExpireGroupSnapshot) opCode() Op                  { return OpExpireGroupSnapshot }
func (c *ExpireGroupSnapshot) idempotencyTarget() string { return "groupsnapshot/" + string(c.ID) }

func (c *SetSchedule) applyToGroup(tx *Tx) (string, error) {
	old := tx.Group(c.Group)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindGroup, c.Group)
	case c.Schedule.When == cairn.Never:
		return "", wrapf(cairn.ErrInvalid, "%s: never only stops the schedule of a type for one share; to stop the schedule of a group, delete it", old.Ref())
	}
	row := *old
	row.Schedule = c.Schedule
	putRow(tx, tx.groups, &row)
	tx.emitScheduleEvent(row.Project, row.Ref(), old.Schedule, row.Schedule)
	return string(c.Group), nil
}

func (c *CutScheduledGroup) apply(tx *Tx) (string, error) {
	group, err := tx.groupCoordinatedBy(c.Snapshot.Group, c.Node)
	switch {
	case err != nil:
		return "", err
	case group.Scheduled != c.After:
		return "", wrapf(cairn.ErrStale, "%s: the scheduled snapshot was already requested", group.Ref())
	case group.Schedule == cairn.Schedule{}:
		return "", wrapf(cairn.ErrStale, "%s: no longer has a schedule", group.Ref())
	}
	row := *group
	row.Scheduled = tx.meta.At
	putRow(tx, tx.groups, &row)
	create := CreateGroupSnapshot{c.Snapshot, c.Members}
	create.Snapshot.Scheduled, create.Snapshot.LockedFor = true, group.Schedule.Lock
	return create.apply(tx)
}

// GroupCoordinator returns the node that runs a group's snapshot schedule: the node of its first
// member's active replica. It returns "" for an empty group.
func (v *View) GroupCoordinator(id cairn.GroupID) cairn.NodeID {
	member := firstRow(v.Members(id))
	if member == nil {
		return ""
	}
	return v.Replica(member.Active).Node
}

// groupCoordinatedBy returns the group, or an error if the node is not its coordinator.
func (tx *Tx) groupCoordinatedBy(id cairn.GroupID, node cairn.NodeID) (*cairn.Group, error) {
	group := tx.Group(id)
	switch {
	case group == nil:
		return nil, notFoundError(cairn.KindGroup, id)
	case tx.GroupCoordinator(id) != node:
		return nil, wrapf(cairn.ErrStale, "%s: node %s does not have its first member", group.Ref(), node)
	}
	return group, nil
}

func (c *ExpireGroupSnapshot) apply(tx *Tx) (string, error) {
	old := tx.GroupSnapshot(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindGroupSnapshot, c.ID)
	}
	if _, err := tx.groupCoordinatedBy(old.Group, c.Node); err != nil {
		return "", err
	}
	if !old.Scheduled {
		return "", wrapf(cairn.ErrDenied, "%s: was not created by a schedule", tx.GroupSnapshotRef(old))
	}
	return (&DeleteGroupSnapshot{ID: c.ID}).apply(tx)
}
