package leader

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
)

// deputy is the leader job that stands in for a share's actor when the actor's node is down or
// hangs. It also stands in during a rolling upgrade, while the cluster does not yet support the
// commands that the actors would send.
type deputy struct {
	job
	toPurge []cairn.ShareID // Expired shares from the last recycle bin scan that are not purged yet.
}

// expireTasksAndPurgeShares cancels overdue tasks and then purges expired shares from the recycle
// bin. It purges for at most one interval, so that a full recycle bin cannot delay the next
// cancellation. A stale view is harmless, because each command identifies the exact task or
// deletion that it applies to.
func (d *deputy) expireTasksAndPurgeShares(ctx context.Context) {
	running := d.watch.tasks.RunningTasks()
	for _, id := range slices.Sorted(maps.Keys(running)) {
		view, seen, in := d.Viewer.View(), running[id], d.newSharePlanInput(share.ByDeputy)
		if task := view.Task(id); task == nil || task.ID != seen.Task.ID || task.Replica != seen.Task.Replica {
			continue
		}
		in.TaskAge = time.Since(seen.Since)
		if err := d.proposePlannedSteps(ctx, view, id, in); err != nil {
			return
		}
	}
	if len(d.toPurge) == 0 && d.startScanIntervalIfDue() {
		now := time.Now().UnixNano()
		for s := range d.Viewer.View().InBin("") {
			if s.Bin.Until <= now {
				d.toPurge = append(d.toPurge, s.ID)
			}
		}
	}
	for start := time.Now(); len(d.toPurge) > 0 && time.Since(start) < d.Timing.Interval; d.toPurge = d.toPurge[1:] {
		if err := d.proposePlannedSteps(ctx, d.Viewer.View(), d.toPurge[0], d.newSharePlanInput(share.ByDeputy)); err != nil {
			return
		}
	}
}
