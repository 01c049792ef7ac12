package group

import (
	"cmp"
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

// scheduled reports whether the node has snapshots of the group to cut or to delete by a schedule, now or later.
func scheduled(v *fsm.View, g *cairn.Group, node cairn.NodeID) bool {
	return g != nil && g.Schedule != (cairn.Schedule{}) && v.HomeOfGroup(g.ID) == node
}

// plan is what a schedule asks for. The zero value asks for nothing.
type plan struct {
	group   *cairn.Group
	due     time.Time // when the next snapshot is; zero if never
	expired []*cairn.GroupSnapshot
	blocked error // why the last snapshot that was due does not exist
}

func (a *Actor) plan(view *fsm.View, id cairn.GroupID) plan {
	g := view.Group(id)
	if !scheduled(view, g, a.Node) {
		return plan{}
	}
	when, keep, err := schedule.Parse(g.Schedule)
	if err != nil { // of a newer version, or a time zone that this machine does not know
		return plan{blocked: err}
	}
	p := plan{group: g, due: when.After(g.Scheduled, a.Now())}
	var cut, failed []*cairn.GroupSnapshot
	for of := range view.GroupSnapshots(id) {
		switch {
		case !of.Scheduled:
		case of.State == cairn.GroupSnapshotError:
			failed = append(failed, of)
		case complete(view, of):
			cut = append(cut, of)
		}
	}
	p.expired = schedule.Expired(keep, cut, func(of *cairn.GroupSnapshot) int64 { return of.CreatedAt })
	slices.SortStableFunc(failed, func(a, b *cairn.GroupSnapshot) int { return cmp.Compare(a.CreatedAt, b.CreatedAt) })
	if n := len(failed); n > 0 && failed[n-1].CreatedAt >= g.Scheduled { // the one that was due: it says why, and is made up for
		if retry := time.Unix(0, failed[n-1].Fault.At).Add(schedule.Retry); retry.Before(p.due) {
			p.due = retry
		}
		p.blocked = errors.New("scheduled snapshot: " + failed[n-1].Fault.Message)
		failed = failed[:n-1]
	}
	p.expired = append(p.expired, failed...)
	return p
}

// complete reports whether members can go back to a snapshot of the group together.
func complete(v *fsm.View, of *cairn.GroupSnapshot) bool {
	return of.State == cairn.GroupSnapshotAvailable && !slices.ContainsFunc(of.Snapshots, func(id cairn.SnapshotID) bool {
		s := v.Snapshot(id)
		return s == nil || s.GroupSnapshot != of.ID || !s.Fault.Healthy() || s.Diverged
	})
}

func (a *Actor) cutDue(p plan) bool { return !p.due.IsZero() && !p.due.After(a.Now()) }

// followSchedule has a snapshot begun if it is due, and the expired ones deleted.
func (a *Actor) followSchedule(ctx context.Context, id cairn.GroupID) (actors.Outcome, error) {
	if p := a.plan(a.Viewer.View(), id); !a.cutDue(p) && len(p.expired) == 0 {
		return a.later(p), nil
	}
	read, cancel := a.within(ctx, callTimeout)
	defer cancel()
	view, err := a.Viewer.ReadView(read) // by an old schedule it would delete what is to be kept by today's
	if err != nil {
		return actors.Outcome{}, err
	}
	p := a.plan(view, id)
	var commands []fsm.Command
	if a.cutDue(p) {
		commands = append(commands, a.next(view, p.group))
	}
	for _, of := range p.expired {
		commands = append(commands, &fsm.ExpireGroupSnapshot{Node: a.Node, ID: of.ID})
	}
	for _, c := range commands {
		refused, err := a.propose(ctx, c)
		if err != nil {
			return actors.Outcome{}, err
		}
		if _, due := c.(*fsm.CutScheduledGroup); due && refused != nil && !errors.Is(refused, cairn.ErrStale) {
			p.blocked = fmt.Errorf("scheduled snapshot: %w", refused)
		}
		if refused != nil {
			return actors.Outcome{Again: schedule.Retry, Blocked: p.blocked}, nil
		}
	}
	return a.later(a.plan(a.Viewer.View(), id)), nil
}

func (a *Actor) later(p plan) actors.Outcome {
	outcome := actors.Outcome{Blocked: p.blocked}
	switch {
	case !p.due.IsZero():
		outcome.Again = actors.Until(p.due, a.Now()).Again
	case p.blocked != nil:
		outcome.Again = schedule.Retry
	}
	return outcome
}

// next begins the snapshot that is due. Its name is none that a schedule of a member takes.
func (a *Actor) next(view *fsm.View, g *cairn.Group) fsm.Command {
	c := &fsm.CutScheduledGroup{Node: a.Node, After: g.Scheduled, Snapshot: cairn.GroupSnapshot{
		ID: cairn.GroupSnapshotID(a.NewID()), Group: g.ID, Name: "group-" + a.Now().UTC().Format("20060102-1504"),
	}}
	for s := range view.Members(g.ID) {
		c.Members = append(c.Members, fsm.MemberSnapshot{Share: s.ID, Snapshot: cairn.SnapshotID(a.NewID())})
	}
	return c
}
