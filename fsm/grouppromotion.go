package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// PromoteGroup makes other replicas of the members of a group active, without loss and in one step, or of none. Members whose replica is active already
// stay as they are.
type PromoteGroup struct {
	Group   cairn.GroupID
	Members []MemberPromotion
}

// MemberPromotion says which replica of a member is to be active, and what task makes it so.
type MemberPromotion struct {
	Share   cairn.ShareID
	Replica cairn.ReplicaID
	Task    cairn.TaskID
}

func (*PromoteGroup) op() Op           { return OpPromoteGroup }
func (c *PromoteGroup) target() string { return "group/" + string(c.Group) }

// Each member is promoted as any share. Only the change of roles waits until all have caught up: until then nobody writes to any of them, and all
// can be called off.
func (c *PromoteGroup) apply(tx *Tx) (string, error) {
	group := tx.Group(c.Group)
	if group == nil {
		return "", missing(cairn.KindGroup, c.Group)
	}
	var asked []cairn.ShareID
	for _, m := range c.Members {
		asked = append(asked, m.Share)
	}
	if err := tx.hasMembers(group, asked); err != nil {
		return "", err
	}
	promoted := false
	for _, m := range c.Members {
		share, err := tx.admit(m.Share, cairn.TaskPromote)
		if err != nil {
			return "", err
		}
		if share.Active == m.Replica {
			continue
		}
		if _, err := (&PromoteShare{Share: m.Share, Replica: m.Replica, Task: m.Task}).apply(tx); err != nil {
			return "", err
		}
		row := *tx.Task(m.Share)
		row.Group = c.Group
		put(tx, tx.tasks, &row)
		promoted = true
	}
	if !promoted {
		return "", cause(cairn.ErrInvalid, "%s: all members are already active there", group.Ref())
	}
	return string(c.Group), nil
}

// hasMembers refuses what was decided for other members than the group has, and for none.
func (tx *Tx) hasMembers(group *cairn.Group, asked []cairn.ShareID) error {
	var members []cairn.ShareID
	for s := range tx.Members(group.ID) {
		members = append(members, s.ID)
	}
	switch {
	case len(members) == 0:
		return cause(cairn.ErrPrecondition, "%s: has no members", group.Ref())
	case !slices.Equal(asked, members):
		return cause(cairn.ErrStale, "%s: its members have changed; try again", group.Ref())
	}
	return nil
}

// promotedWith returns the promotions that change roles in the same step as this one, itself included. When that has happened each comes to its end alone.
func (tx *Tx) promotedWith(task *cairn.Task) []*cairn.Task {
	all := []*cairn.Task{task}
	if task.Group == "" || tx.Share(task.Share).Active == task.Replica {
		return all
	}
	for s := range tx.Members(task.Group) {
		if other := tx.Task(s.ID); other.Running() && other.Group == task.Group && other.ID != task.ID {
			all = append(all, other)
		}
	}
	return all
}
