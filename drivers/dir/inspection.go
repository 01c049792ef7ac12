package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// An inspection searches the snapshots of all volumes for damage that shows without reading their data.
// It also adds the sizes and checksums that a crash or an older release has left out.
const (
	inspectionInterval = time.Minute
	// inspectionRetry applies after an error that may pass, so that its warning ends soon after it.
	inspectionRetry = 10 * time.Second
	// inspectionWait limits the wait for a replica's lock, so that a long call delays no other volume.
	inspectionWait = 5 * time.Second
)

// finding is a problem of a volume, or of one snapshot.
type finding struct {
	snapshot cairn.SnapshotID // "" for the volume
	label    string
	err      error
}

// mayPass reports whether the error does not prove damage, as when the disk is briefly unreachable.
func (f finding) mayPass() bool {
	return !errors.Is(f.err, cairn.ErrCorrupt) && !errors.Is(f.err, cow.ErrLost) && !errors.Is(f.err, fs.ErrNotExist)
}

// inspections runs one inspection at a time, and has the findings of the last one.
type inspections struct {
	running sync.WaitGroup

	mu       sync.Mutex
	due      time.Time
	cancel   context.CancelFunc // nil unless an inspection runs
	isClosed bool
	findings map[cairn.ReplicaID][]finding
}

// startIfDue calls inspect in the background. Info drives it, so a pool that only a tool has
// opened stays idle.
func (in *inspections) startIfDue(inspect func(context.Context)) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.isClosed || in.cancel != nil || time.Now().Before(in.due) {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	in.cancel = cancel
	in.running.Go(func() {
		defer cancel()
		inspect(ctx)
		in.mu.Lock()
		defer in.mu.Unlock()
		in.cancel, in.due = nil, time.Now().Add(inspectionInterval)
		for _, found := range in.findings {
			if slices.ContainsFunc(found, finding.mayPass) {
				in.due = time.Now().Add(inspectionRetry)
			}
		}
	})
}

func (in *inspections) close() {
	in.mu.Lock()
	if in.isClosed = true; in.cancel != nil {
		in.cancel()
	}
	in.mu.Unlock()
	in.running.Wait()
}

// lastFindings returns a map that is never modified.
func (in *inspections) lastFindings() map[cairn.ReplicaID][]finding {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.findings
}

func (p *Pool) inspectVolumes(ctx context.Context) {
	ids, err := pooldir.Candidates(p.path, p.poolID)
	if err != nil {
		p.log.Warn("dir: cannot inspect the snapshots of volumes", "err", err)
		return
	}
	previous, all := p.inspections.lastFindings(), map[cairn.ReplicaID][]finding{}
	for _, id := range ids {
		o := &op{Pool: p, ctx: ctx, id: id}
		found, lacksSizes := o.inspectVolume()
		// Without the lock, a concurrent deletion looks like damage.
		if len(found) > 0 || lacksSizes {
			wait, cancel := context.WithTimeout(ctx, inspectionWait)
			if err := p.calls.WithLock(wait, string(id), func() error { found = o.inspectLockedVolume(); return nil }); err != nil {
				found = previous[id]
			}
			cancel()
		}
		if ctx.Err() != nil {
			return
		} else if len(found) > 0 {
			all[id] = found
		}
	}
	p.inspections.mu.Lock()
	defer p.inspections.mu.Unlock()
	p.inspections.findings = all
}

func (o *op) inspectLockedVolume() []finding {
	found, lacksSizes := o.inspectVolume()
	if lacksSizes {
		if err := o.recordMissingSizes(); err != nil && !isDiskFull(err) {
			found = append(found, finding{err: err})
		}
	}
	return found
}

// inspectVolume ignores a replica that is not a ready volume, because Stat reports its errors. A full
// pool has its own condition.
func (o *op) inspectVolume() (found []finding, lacksSizes bool) {
	f, err := o.findReplica()
	if err != nil || !f.isReady() || !f.Volume {
		return nil, false
	}
	snapshots, err := listNames(filepath.Join(o.replicaDir(o.id), "snapshots"))
	if err == nil && f.Shared && len(snapshots) > 0 {
		err = o.checkLayerMaps()
	}
	if err != nil && !isDiskFull(err) {
		found = append(found, finding{label: f.Label, err: err})
	}
	for _, snap := range snapshots {
		isLayered, err := o.inspectSnapshot(f.marker, snap)
		if err != nil {
			found = append(found, finding{snap, f.Label, err})
		} else if _, ok := f.SnapshotSizes[snap]; !ok && !isLayered {
			lacksSizes = true
		}
	}
	return found, lacksSizes
}

func (o *op) checkLayerMaps() error {
	v, err := o.volume()
	if err != nil {
		return err
	}
	return v.Check(o.ctx)
}

func (o *op) inspectSnapshot(m marker, snap cairn.SnapshotID) (isLayered bool, err error) {
	ref, err := o.readLayerRef(snap)
	if err != nil {
		return false, err
	} else if ref == nil {
		return false, o.checkNotTruncated(m, snap)
	}
	s, err := o.openLayeredSnapshot(*ref)
	if err != nil {
		return true, err
	}
	return true, s.CheckLayer()
}

// recordMissingSizes accepts the current sizes of the full copies that have none in the marker.
func (o *op) recordMissingSizes() error {
	f, err := o.findReplica()
	if err != nil {
		return err
	}
	snapshots, err := listNames(filepath.Join(o.replicaDir(o.id), "snapshots"))
	if err != nil {
		return err
	}
	for _, snap := range snapshots {
		if _, ok := f.SnapshotSizes[snap]; !ok {
			_ = o.recordSnapshotSize(&f.marker, snap, o.snapshotDir(o.id, snap)) // inspectSnapshot has the error.
		}
	}
	return o.writeMarker(o.replicaDir(o.id), f.marker)
}

// listInspectionWarnings returns a warning for each volume with findings. A deleted snapshot has none.
func (o *op) listInspectionWarnings() (warnings []string) {
	all := o.inspections.lastFindings()
	for _, id := range slices.Sorted(maps.Keys(all)) {
		found := slices.DeleteFunc(slices.Clone(all[id]), func(f finding) bool {
			return f.snapshot != "" && errors.Is(o.checkSnapshotExists(id, f.snapshot), cairn.ErrNotFound)
		})
		if len(found) == 0 {
			continue
		}
		f := found[0]
		text := fmt.Sprintf("snapshot %s is damaged (%v); delete it, or replace the replica if another one has the snapshot", f.snapshot, f.err)
		if f.snapshot == "" || f.mayPass() {
			text = fmt.Sprintf("cannot check its snapshots (%v); check the disk", f.err)
		}
		warnings = append(warnings, fmt.Sprintf("%sreplica %s (%s): %s", cairn.WarningPrefix, id, f.label, text))
	}
	return warnings
}
