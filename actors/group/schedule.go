package group

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// ownsSnapshotSchedule reports whether the group has a snapshot schedule and the given node is
// responsible for running it.
func ownsSnapshotSchedule(v *fsm.View, g *cairn.Group, node cairn.NodeID) bool {
	return g != nil && g.Schedule != (cairn.Schedule{}) && v.GroupCoordinator(g.ID) == node
}

// schedulePlan is the work that a group's schedule requires. The zero value means no work.
type schedulePlan struct {
	group   *cairn.Group
	due     time.Time // Time of the next snapshot, or zero if there is none.
	expired []*cairn.GroupSnapshot
	blocked error // Reason why the last due snapshot was not created.
}

func (a *Actor) planSchedule(view *fsm.View, id cairn.GroupID) schedulePlan {
	g := view.Group(id)
	if !ownsSnapshotSchedule(view, g, a.Node) {
		return schedulePlan{}
	}
	when, keep, err := schedule.Parse(g.Schedule)
	// The schedule has syntax from a newer version, or a time zone that this host lacks.
	if err != nil {
		return schedulePlan{blocked: err}
	}
	p := schedulePlan{group: g, due: when.Spread(string(g.ID)).NextDue(g.Scheduled, a.Now())}
	var taken, failed []*cairn.GroupSnapshot
	for _, gs := range slices.SortedStableFunc(view.GroupSnapshots(id), (*cairn.GroupSnapshot).Compare) {
		switch {
		case !gs.Scheduled:
		case gs.State == cairn.GroupSnapshotError:
			failed = append(failed, gs)
		case isGroupSnapshotComplete(view, gs):
			taken = append(taken, gs)
		}
	}
	p.expired = schedule.ExpiredInOrder(keep, taken, func(gs *cairn.GroupSnapshot) int64 { return gs.CreatedAt })
	// If the most recent scheduled snapshot failed, retain it to show the fault, and retry early.
	if n := len(failed); n > 0 && failed[n-1].CreatedAt >= g.Scheduled && !schedule.IsFuture(failed[n-1].CreatedAt, a.Now()) {
		if retry := time.Unix(0, failed[n-1].Fault.At).Add(schedule.Retry); retry.Before(p.due) {
			p.due = retry
		}
		p.blocked = errors.New("scheduled snapshot: " + failed[n-1].Fault.Message)
		failed = failed[:n-1]
	}
	p.expired = slices.DeleteFunc(append(p.expired, failed...), func(gs *cairn.GroupSnapshot) bool {
		return isAttached(view, gs) || view.GroupSnapshotLockedUntil(gs) != 0
	})
	return p
}

// isAttached reports whether a host reads the snapshot of a member.
func isAttached(v *fsm.View, gs *cairn.GroupSnapshot) bool {
	return slices.ContainsFunc(gs.Snapshots, func(id cairn.SnapshotID) bool {
		s := v.Snapshot(id)
		return s != nil && len(v.SnapshotHosts(s)) > 0
	})
}

// isGroupSnapshotComplete reports whether all member snapshots are available and healthy, so that
// the members can revert to the group snapshot together.
func isGroupSnapshotComplete(v *fsm.View, gs *cairn.GroupSnapshot) bool {
	return gs.State == cairn.GroupSnapshotAvailable && !slices.ContainsFunc(gs.Snapshots, func(id cairn.SnapshotID) bool {
		s := v.Snapshot(id)
		return s == nil || s.GroupSnapshot != gs.ID || !s.Fault.Healthy() || s.Diverged
	})
}

func (a *Actor) isSnapshotDue(p schedulePlan) bool { return !p.due.IsZero() && !p.due.After(a.Now()) }

// runSnapshotSchedule requests a group snapshot if one is due, and deletes expired group snapshots.
func (a *Actor) runSnapshotSchedule(ctx context.Context, id cairn.GroupID) (actors.Outcome, error) {
	if p := a.planSchedule(a.Viewer.View(), id); !a.isSnapshotDue(p) && len(p.expired) == 0 {
		return a.requeueOutcomeForSchedule(p), nil
	}
	read, cancel := a.withScaledTimeout(ctx, callTimeout)
	defer cancel()
	// Plan again from a linearizable view. A stale schedule could delete snapshots that the current
	// schedule retains.
	view, err := a.Viewer.ReadView(read)
	if err != nil {
		return actors.Outcome{}, err
	}
	p := a.planSchedule(view, id)
	var commands []fsm.Command
	if a.isSnapshotDue(p) {
		commands = append(commands, a.newSnapshotCommand(view, p.group))
	}
	for _, gs := range p.expired {
		commands = append(commands, &fsm.ExpireGroupSnapshot{Node: a.Node, ID: gs.ID})
	}
	for _, c := range commands {
		rejected, err := a.propose(ctx, c)
		if err != nil {
			return actors.Outcome{}, err
		}
		if _, due := c.(*fsm.CutScheduledGroup); due && rejected != nil && !errors.Is(rejected, cairn.ErrStale) {
			p.blocked = fmt.Errorf("scheduled snapshot: %w", rejected)
		}
		if rejected != nil {
			return actors.Outcome{Again: schedule.Retry, Blocked: p.blocked}, nil
		}
	}
	return a.requeueOutcomeForSchedule(a.planSchedule(a.Viewer.View(), id)), nil
}

// requeueOutcomeForSchedule returns the Outcome that tells the runtime when to check the group's
// snapshot schedule again.
func (a *Actor) requeueOutcomeForSchedule(p schedulePlan) actors.Outcome {
	outcome := actors.Outcome{Blocked: p.blocked}
	switch {
	case !p.due.IsZero():
		outcome.Again = actors.RequeueAt(p.due, a.Now()).Again
	case p.blocked != nil:
		outcome.Again = schedule.Retry
	}
	return outcome
}

// newSnapshotCommand returns the command that requests the due group snapshot. The name's prefix
// keeps it distinct from the members' own scheduled snapshots.
func (a *Actor) newSnapshotCommand(view *fsm.View, g *cairn.Group) fsm.Command {
	c := &fsm.CutScheduledGroup{Node: a.Node, After: g.Scheduled, Snapshot: cairn.GroupSnapshot{
		ID: cairn.GroupSnapshotID(a.NewID()), Group: g.ID, Name: "group-" + a.Now().UTC().Format("20060102-1504"),
	}}
	for s := range view.Members(g.ID) {
		c.Members = append(c.Members, fsm.MemberSnapshot{Share: s.ID, Snapshot: cairn.SnapshotID(a.NewID())})
	}
	return c
}
