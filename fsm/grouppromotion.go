package fsm

import (
	"iter"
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
	var promoted []cairn.ShareID
	for _, m := range c.Members {
		share, err := tx.shareIfTaskCanStart(m.Share, cairn.TaskPromote)
		if err != nil {
			return "", err
		}
		if share.Active == m.Replica {
			continue
		}
		if err := (&PromoteShare{Share: m.Share, Replica: m.Replica, Task: m.Task}).start(tx); err != nil {
			return "", err
		}
		row := *tx.Task(m.Share)
		row.Group = c.Group
		putRow(tx, tx.tasks, &row)
		promoted = append(promoted, m.Share)
	}
	for _, id := range promoted {
		if err := tx.promoteSiblings(id); err != nil {
			return "", err
		}
	}
	if len(promoted) == 0 {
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
// task itself. A group can span share servers and the reverse, so links are transitive. After the
// role change, each promotion finishes independently.
func (tx *Tx) linkedPromotions(task *cairn.Task) []*cairn.Task {
	all := []*cairn.Task{task}
	if task.Group == "" && task.Server == "" || tx.Share(task.Share).Active == task.Replica {
		return all
	}
	seen := map[string]bool{"": true, string(task.Share): true} // IDs of shares, groups and servers
	for i := 0; i < len(all); i++ {
		link := func(members iter.Seq[*cairn.Share], isLinked func(*cairn.Task) bool) {
			for s := range members {
				if other := tx.Task(s.ID); !seen[string(s.ID)] && other.Running() && isLinked(other) {
					all, seen[string(s.ID)] = append(all, other), true
				}
			}
		}
		if group := all[i].Group; !seen[string(group)] {
			seen[string(group)] = true
			link(tx.Members(group), func(t *cairn.Task) bool { return t.Group == group })
		}
		if server := tx.ShareServer(all[i].Server); server != nil && !seen[string(server.ID)] {
			seen[string(server.ID)] = true
			link(tx.SharesOfServer(server), func(t *cairn.Task) bool { return t.Server == server.ID })
		}
	}
	return all
}
