package fsm

import (
	"cmp"

	"github.com/cairn-storage/cairn"
)

// SetSchedule sets the snapshot schedule of a share, a type or a group. A type's schedule applies
// to its shares that have none of their own. The zero schedule removes the schedule. Exactly one of
// Share, Type and Group is set.
type SetSchedule struct {
	Share    cairn.ShareID
	Type     string
	Schedule cairn.Schedule
	Group    cairn.GroupID `since:"3"`
}

// CutScheduled creates a snapshot that is due according to a share's schedule. The node of the
// active replica proposes it. After must equal Share.Scheduled, so duplicate proposals from any
// node create only one snapshot.
type CutScheduled struct {
	Node     cairn.NodeID
	Snapshot cairn.Snapshot
	After    int64
}

// ExpireSnapshot deletes a scheduled snapshot that the schedule no longer retains.
type ExpireSnapshot struct {
	Node cairn.NodeID
	ID   cairn.SnapshotID
}

func (*SetSchedule) opCode() Op { return OpSetSchedule }
func (c *SetSchedule) idempotencyTarget() string {
	switch {
	case c.Type != "":
		return "type/" + c.Type
	case c.Group != "":
		return "group/" + string(c.Group)
	}
	return "share/" + string(c.Share)
}

func (*CutScheduled) opCode() Op                  { return OpCutScheduled }
func (c *CutScheduled) idempotencyTarget() string { return "share/" + string(c.Snapshot.Share) }

func (*ExpireSnapshot) opCode() Op                  { return OpExpireSnapshot }
func (c *ExpireSnapshot) idempotencyTarget() string { return "snapshot/" + string(c.ID) }

func (c *SetSchedule) apply(tx *Tx) (string, error) {
	if err := cmp.Or(checkSchedule(c.Schedule), tx.checkLockDuration(c.Schedule.Lock)); err != nil {
		return "", err
	}
	switch {
	case c.Type != "":
		return c.applyToType(tx)
	case c.Group != "":
		return c.applyToGroup(tx)
	}
	old := tx.Share(c.Share)
	if old == nil {
		return "", notFoundError(cairn.KindShare, c.Share)
	}
	if err := tx.checkCanChangeSettings(old); err != nil {
		return "", err
	}
	if !tx.Type(old.Type).Snapshots {
		return "", wrapf(cairn.ErrNotSupported, "%s: type %s does not offer snapshots", old.Ref(), old.Type)
	}
	// Check only a new schedule; stopping a schedule is always allowed.
	if c.Schedule.Keep != "" {
		if err := tx.checkCanQuiesce(old); err != nil {
			return "", err
		}
	}
	row := *old
	row.Schedule = c.Schedule
	putRow(tx, tx.shares, &row)
	tx.emitScheduleEvent(row.Project, row.Ref(), old.Schedule, row.Schedule)
	return string(c.Share), nil
}

func (c *SetSchedule) applyToType(tx *Tx) (string, error) {
	old := tx.OfferedType(c.Type)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindType, c.Type)
	case !old.Snapshots:
		return "", wrapf(cairn.ErrNotSupported, "type %s: does not offer snapshots", c.Type)
	case c.Schedule.When == cairn.Never:
		return "", wrapf(cairn.ErrInvalid, "type %s: never only stops the schedule of a type for one share; to stop the schedule for all, delete it", c.Type)
	}
	row := *old
	row.Schedule = c.Schedule
	putRow(tx, tx.types, &row)
	tx.emitScheduleEvent("", cairn.Ref{Kind: cairn.KindType, Name: c.Type}, old.Schedule, row.Schedule)
	return c.Type, nil
}

// checkSchedule validates a schedule without parsing its expressions, because the available time
// zones differ between machines.
func checkSchedule(s cairn.Schedule) error {
	if (s.When == "" || s.When == cairn.Never) != (s.Keep == "") {
		return wrapf(cairn.ErrInvalid, "schedule %q: keep %q: want both", s.When, s.Keep)
	}
	if s.Keep == "" && s.Lock != 0 {
		return wrapf(cairn.ErrInvalid, "lock of %s: needs a schedule", cairn.FormatDuration(s.Lock))
	}
	if err := checkText("schedule", s.When, maxMetadataKey, false); err != nil {
		return err
	}
	return checkText("keep", s.Keep, maxMetadataKey, false)
}

// emitScheduleEvent emits an event if a schedule has changed.
func (tx *Tx) emitScheduleEvent(project cairn.ProjectID, ref cairn.Ref, old, now cairn.Schedule) {
	switch {
	case now == old:
	case now.When == "":
		tx.emitEvent("schedule.deleted", project, ref, ref)
	case now.When == cairn.Never:
		tx.emitEvent("schedule.stopped", project, ref, ref)
	case now.Lock != 0:
		tx.emitEvent("schedule.set/locked", project, ref, ref, now.When, now.Keep, cairn.FormatDuration(now.Lock))
	default:
		tx.emitEvent("schedule.set", project, ref, ref, now.When, now.Keep)
	}
}

// ScheduleOf returns the effective snapshot schedule of a share, or the zero value if it has none.
func (v *View) ScheduleOf(s *cairn.Share) cairn.Schedule {
	switch t := v.Type(s.Type); {
	case s.Schedule.When == cairn.Never:
		return cairn.Schedule{}
	case s.Schedule.When == "" && t != nil:
		return t.Schedule
	}
	return s.Schedule
}

func (c *CutScheduled) apply(tx *Tx) (string, error) {
	share, err := tx.findShareActiveOn(c.Snapshot.Share, c.Node)
	switch {
	case err != nil:
		return "", err
	case share.Scheduled != c.After:
		return "", wrapf(cairn.ErrStale, "%s: the scheduled snapshot was already created", share.Ref())
	case tx.ScheduleOf(share) == cairn.Schedule{}:
		return "", wrapf(cairn.ErrStale, "%s: no longer has a schedule", share.Ref())
	}
	row := *share
	row.Scheduled = tx.meta.At
	putRow(tx, tx.shares, &row)
	create := CreateSnapshot{c.Snapshot}
	create.Snapshot.Scheduled, create.Snapshot.LockedFor = true, tx.ScheduleOf(share).Lock
	id, err := create.apply(tx)
	return id, tx.explainLocksInQuota(share.ID, err)
}

// findShareActiveOn returns the share, or an error if its active replica is not on the node.
func (tx *Tx) findShareActiveOn(id cairn.ShareID, node cairn.NodeID) (*cairn.Share, error) {
	share := tx.Share(id)
	if share == nil {
		return nil, notFoundError(cairn.KindShare, id)
	}
	if active := tx.Replica(share.Active); active == nil || active.Node != node {
		return nil, wrapf(cairn.ErrStale, "%s: is active on another node", share.Ref())
	}
	return share, nil
}

func (c *ExpireSnapshot) apply(tx *Tx) (string, error) {
	old := tx.Snapshot(c.ID)
	if old == nil {
		return "", notFoundError(cairn.KindSnapshot, c.ID)
	}
	if _, err := tx.findShareActiveOn(old.Share, c.Node); err != nil {
		return "", err
	}
	if !old.Scheduled {
		return "", wrapf(cairn.ErrDenied, "%s: was not created by a schedule", old.Ref())
	}
	return (&DeleteSnapshot{ID: c.ID}).apply(tx)
}
