package fsm

import (
	"github.com/cairn-storage/cairn"
)

// SetSchedule says when snapshots of a share are cut, or of all shares of a type that have no schedule of their own, or of a group as a whole. The
// zero schedule takes it away. One of Share, Type and Group is set.
type SetSchedule struct {
	Share    cairn.ShareID
	Type     string
	Schedule cairn.Schedule
	Group    cairn.GroupID `since:"3"`
}

// CutScheduled cuts the snapshot that is due by a schedule. The node with the active replica asks for it. After is Share.Scheduled as that node
// has seen it, so however often it is asked for, and by whom, there is one snapshot.
type CutScheduled struct {
	Node     cairn.NodeID
	Snapshot cairn.Snapshot
	After    int64
}

// ExpireSnapshot deletes a snapshot that a schedule has cut and does not keep any more.
type ExpireSnapshot struct {
	Node cairn.NodeID
	ID   cairn.SnapshotID
}

func (*SetSchedule) op() Op { return OpSetSchedule }
func (c *SetSchedule) target() string {
	switch {
	case c.Type != "":
		return "type/" + c.Type
	case c.Group != "":
		return "group/" + string(c.Group)
	}
	return "share/" + string(c.Share)
}

func (*CutScheduled) op() Op           { return OpCutScheduled }
func (c *CutScheduled) target() string { return "share/" + string(c.Snapshot.Share) }

func (*ExpireSnapshot) op() Op           { return OpExpireSnapshot }
func (c *ExpireSnapshot) target() string { return "snapshot/" + string(c.ID) }

func (c *SetSchedule) apply(tx *Tx) (string, error) {
	if err := checkSchedule(c.Schedule); err != nil {
		return "", err
	}
	switch {
	case c.Type != "":
		return c.ofType(tx)
	case c.Group != "":
		return c.ofGroup(tx)
	}
	old := tx.Share(c.Share)
	switch {
	case old == nil:
		return "", missing(cairn.KindShare, c.Share)
	case old.Deleted():
		return "", cause(cairn.ErrPrecondition, "%s: is being deleted", old.Ref())
	case tx.isFilling(old.ID):
		return "", tx.busy(old, tx.Task(old.ID))
	case !tx.Type(old.Type).Snapshots:
		return "", cause(cairn.ErrNotSupported, "%s: type %s does not offer snapshots", old.Ref(), old.Type)
	}
	if c.Schedule.Keep != "" { // a schedule can always be stopped
		if err := tx.checkWriters(old); err != nil {
			return "", err
		}
	}
	row := *old
	row.Schedule = c.Schedule
	put(tx, tx.shares, &row)
	tx.scheduled(row.Project, row.Ref(), old.Schedule, row.Schedule)
	return string(c.Share), nil
}

func (c *SetSchedule) ofType(tx *Tx) (string, error) {
	old := tx.OfferedType(c.Type)
	switch {
	case old == nil:
		return "", missing(cairn.KindType, c.Type)
	case !old.Snapshots:
		return "", cause(cairn.ErrNotSupported, "type %s: does not offer snapshots", c.Type)
	case c.Schedule.When == cairn.Never:
		return "", cause(cairn.ErrInvalid, "type %s: never only stops the schedule of a type for one share; to stop the schedule for all, delete it", c.Type)
	}
	row := *old
	row.Schedule = c.Schedule
	put(tx, tx.types, &row)
	tx.scheduled("", cairn.Ref{Kind: cairn.KindType, Name: c.Type}, old.Schedule, row.Schedule)
	return c.Type, nil
}

// checkSchedule does not read the texts: which time zones there are depends on the machine.
func checkSchedule(s cairn.Schedule) error {
	if (s.When == "" || s.When == cairn.Never) != (s.Keep == "") {
		return cause(cairn.ErrInvalid, "schedule %q: keep %q: want both", s.When, s.Keep)
	}
	if err := checkText("schedule", s.When, maxMetadataKey, false); err != nil {
		return err
	}
	return checkText("keep", s.Keep, maxMetadataKey, false)
}

// scheduled appends the event of a schedule that has changed.
func (tx *Tx) scheduled(project cairn.ProjectID, ref cairn.Ref, old, now cairn.Schedule) {
	switch {
	case now == old:
	case now.When == "":
		tx.event("schedule.deleted", project, ref, ref)
	case now.When == cairn.Never:
		tx.event("schedule.stopped", project, ref, ref)
	default:
		tx.event("schedule.set", project, ref, ref, now.When, now.Keep)
	}
}

// ScheduleOf returns the schedule by which a share gets snapshots; the zero value if it gets none.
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
	share, err := tx.home(c.Snapshot.Share, c.Node)
	switch {
	case err != nil:
		return "", err
	case share.Scheduled != c.After:
		return "", cause(cairn.ErrStale, "%s: the scheduled snapshot was already created", share.Ref())
	case tx.ScheduleOf(share) == cairn.Schedule{}:
		return "", cause(cairn.ErrStale, "%s: no longer has a schedule", share.Ref())
	}
	row := *share
	row.Scheduled = tx.meta.At
	put(tx, tx.shares, &row)
	cut := CreateSnapshot{c.Snapshot}
	cut.Snapshot.Scheduled = true
	return cut.apply(tx)
}

// home returns the share if the node has its active replica.
func (tx *Tx) home(id cairn.ShareID, node cairn.NodeID) (*cairn.Share, error) {
	share := tx.Share(id)
	if share == nil {
		return nil, missing(cairn.KindShare, id)
	}
	if active := tx.Replica(share.Active); active == nil || active.Node != node {
		return nil, cause(cairn.ErrStale, "%s: is active on another node", share.Ref())
	}
	return share, nil
}

func (c *ExpireSnapshot) apply(tx *Tx) (string, error) {
	old := tx.Snapshot(c.ID)
	if old == nil {
		return "", missing(cairn.KindSnapshot, c.ID)
	}
	if _, err := tx.home(old.Share, c.Node); err != nil {
		return "", err
	}
	if !old.Scheduled {
		return "", cause(cairn.ErrDenied, "%s: was not created by a schedule", old.Ref())
	}
	return (&DeleteSnapshot{ID: c.ID}).apply(tx)
}
