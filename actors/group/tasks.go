package group

import (
	"context"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

// isSupervisingGroupTask reports whether the node supervises a running promotion or revert of the
// group.
func isSupervisingGroupTask(v *fsm.View, node cairn.NodeID, id cairn.GroupID) bool {
	for member := range v.Members(id) {
		if task := v.Task(member.ID); share.HasDeadline(task) && task.Group == id {
			return v.GroupCoordinator(id) == node
		}
	}
	return false
}

// cancelOverdueTasks cancels the group's promotion or revert if a member is overdue, and returns
// the delay until the next check. The state machine cancels all members together, and rejects
// proposals that are based on a stale view.
func (a *Actor) cancelOverdueTasks(ctx context.Context, id cairn.GroupID) (again time.Duration, err error) {
	view := a.Viewer.View()
	if !isSupervisingGroupTask(view, a.Node, id) {
		a.taskAges.Delete(id)
		return 0, nil
	}
	ages, _ := a.taskAges.LoadOrStore(id, new(share.Stopwatch))
	for member := range view.Members(id) {
		plan := share.Plan(view, member, share.Input{
			Runner: share.ByGroup, Node: a.Node, Now: a.Now(), Timeout: share.PromotionTimeout * time.Duration(max(1, a.Patience)),
			TaskAge: ages.(*share.Stopwatch).Observe(member.ID, view.Task(member.ID)),
		})
		for _, step := range plan.Steps {
			if rejected, err := a.propose(ctx, step.Command); err != nil || rejected == nil {
				// Stop after this proposal, which makes the view stale for the other members, and
				// check again soon.
				return time.Second, err
			}
		}
		again = share.MinDelay(again, plan.Again)
	}
	return again, nil
}
