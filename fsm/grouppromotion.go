package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// PromoteGroup promotes the given replicas of all members of a group, atomically and without data
// loss. Members whose given replica is already active are not changed.
type PromoteGroup struct {
	Group   cairn.GroupID
	Members []MemberPromotion
}

// MemberPromotion names the replica to promote for one group member, and the ID of the promotion's
// task.
type MemberPromotion struct {
	Share   cairn.ShareID
	Replica cairn.ReplicaID
	Task    cairn.TaskID
}

func (*PromoteGroup) opCode() Op                  { return OpPromoteGroup }
func (c *PromoteGroup) idempotencyTarget() string { return "group/" + string(c.Group) }

// apply starts an ordinary promotion for each member. The roles change only when all members have
// caught up. Until then no member accepts writes, and all promotions can be cancelled.
func (c *PromoteGroup) apply(tx *Tx) (string, error) {
	group := tx.Group(c.Group)
	if group == nil {
		return "", notFoundError(cairn.KindGroup, c.Group)
	}
	var requested []cairn.ShareID
	for _, m := range c.Members {
		requested = append(requested, m.Share)
	}
	if err := tx.checkMembersMatch(group, requested); err != nil {
		return "", err
	}
	promoted := false
	for _, m := range c.Members {
		share, err := tx.shareIfTaskCanStart(m.Share, cairn.TaskPromote)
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
		putRow(tx, tx.tasks, &row)
		promoted = true
	}
	if !promoted {
		return "", wrapf(cairn.ErrInvalid, "%s: all members are already active there", group.Ref())
	}
	return string(c.Group), nil
}

// checkMembersMatch returns an error if the group is empty or its members differ from those in the
// request.
func (tx *Tx) checkMembersMatch(group *cairn.Group, requested []cairn.ShareID) error {
	var members []cairn.ShareID
	for s := range tx.Members(group.ID) {
		members = append(members, s.ID)
	}
	switch {
	case len(members) == 0:
		return wrapf(cairn.ErrPrecondition, "%s: has no members", group.Ref())
	case !slices.Equal(requested, members):
		return wrapf(cairn.ErrStale, "%s: its members have changed; try again", group.Ref())
	}
	return nil
}

// linkedPromotions returns the promotions that change roles atomically with task, starting with
// task itself. After the role change, each promotion finishes independently.
func (tx *Tx) linkedPromotions(task *cairn.Task) []*cairn.Task {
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
