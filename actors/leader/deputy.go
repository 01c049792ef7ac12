package leader

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
)

// deputy runs the steps of a share's actor when its node is down or hangs, and while a node of an
// older version keeps actors from sending them.
type deputy struct {
	job
	bin []cairn.ShareID // expired shares that the last scan found and no round has handled
}

// round cancels overdue tasks and then purges the recycle bin, but for one interval at most: a full
// bin must not delay the next cancellation. An old view is harmless, because both commands name what
// they are about.
func (d *deputy) round(ctx context.Context) {
	running := d.watch.tasks.Running()
	for _, id := range slices.Sorted(maps.Keys(running)) {
		view, seen, in := d.Viewer.View(), running[id], d.input(share.ByDeputy)
		if task := view.Task(id); task == nil || task.ID != seen.Task.ID || task.Replica != seen.Task.Replica {
			continue
		}
		in.TaskAge = time.Since(seen.Since)
		if err := d.runPlan(ctx, view, id, in); err != nil {
			return
		}
	}
	if len(d.bin) == 0 && d.isScanDue() {
		now := time.Now().UnixNano()
		for s := range d.Viewer.View().InBin("") {
			if s.Bin.Until <= now {
				d.bin = append(d.bin, s.ID)
			}
		}
	}
	for start := time.Now(); len(d.bin) > 0 && time.Since(start) < d.Timing.Interval; d.bin = d.bin[1:] {
		if err := d.runPlan(ctx, d.Viewer.View(), d.bin[0], d.input(share.ByDeputy)); err != nil {
			return
		}
	}
}
