package replica

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// deadline is how long the step may take. Of a call that is cut off the outcome is unknown; the next look tells.
func (p *pass) deadline(op Op) time.Duration {
	switch op {
	case OpCreate:
		if !p.have.Info.Thick {
			return p.cfg.StepTimeout
		}
	case OpUnexport, OpRelease, OpTune:
		return p.cfg.StepTimeout
	}
	size := p.want.Replica.Want.Size
	if p.have.Object != nil {
		size = max(size, p.have.Object.Size)
	}
	seconds := min(size/slowestCopy, int64(longestCopy/time.Second))
	return p.cfg.StepTimeout + time.Duration(seconds)*time.Second
}

// perform takes one step.
func (p *pass) perform(ctx context.Context, s Step) error {
	if s.Op == OpPull { // may take as long as there is progress, which the stream watches
		return p.pull(ctx)
	}
	if s.Op == OpCopy {
		return p.copySnapshot(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, p.deadline(s.Op))
	defer cancel()
	switch s.Op {
	case OpExport, OpUnexport:
		return p.serve(ctx, s)
	case OpSync:
		return p.cut(ctx)
	case OpPrune:
		var keep []cairn.SnapshotID
		if len(p.want.Standbys) > 0 {
			keep = p.kept(p.view, p.want.Replica, inOrder(p.have.Object.Snapshots))
		}
		return p.prune(ctx, *p.have.Object, keep)
	case OpSnapshot, OpResize:
		return p.quiesced(ctx, s)
	}
	return p.change(ctx, s)
}

// cut cuts a sync point and tells the standbys' nodes. Its number follows that of the newest one of the epoch.
func (p *pass) cut(ctx context.Context) error {
	row := p.want.Replica
	next := SyncPoint{Epoch: row.Epoch, Seq: 1, At: p.cfg.Now()}
	if newest, ok := ParseSyncPoint(p.have.SyncPoint); ok && newest.Epoch == row.Epoch {
		next.Seq = newest.Seq + 1
	}
	if err := p.quiesced(ctx, Step{Op: OpSnapshot, Snapshot: next.ID()}); err != nil {
		return p.pruneIfFull(ctx, err, *p.have.Object, p.kept(p.view, row, inOrder(p.have.Object.Snapshots)))
	}
	p.mu.Lock()
	p.feedOf(row).cut = p.cfg.Now().Sub(next.At)
	p.mu.Unlock()
	for _, standby := range p.want.Standbys {
		p.cfg.Hint(standby.Node, standby.ID)
	}
	return nil
}

// change calls the pool.
func (p *pass) change(ctx context.Context, s Step) error {
	row, epoch := p.want.Replica, p.epoch()
	pool := p.pools()[row.Pool]
	switch s.Op {
	case OpCreate:
		_, err := pool.Create(ctx, p.createSpec())
		return err
	case OpDelete:
		return pool.Delete(ctx, row.ID, epoch)
	case OpClone:
		if d, ok := pool.(drivers.Cloner); ok {
			_, err := d.Clone(ctx, p.createSpec(), row.Want.SourceReplica, row.Want.Source)
			return err
		}
	case OpPart:
		return p.part(ctx, pool)
	case OpAdopt:
		if d, ok := pool.(drivers.Adopter); ok {
			_, err := d.Adopt(ctx, p.createSpec(), row.Want.Adopt)
			return err
		}
	case OpRelease:
		if d, ok := pool.(drivers.Adopter); ok {
			if err := p.endLocks(ctx, pool); err != nil {
				return err
			}
			return d.Release(ctx, row.ID, epoch, row.Want.Release)
		}
	case OpResize:
		if d, ok := pool.(drivers.Resizer); ok {
			return d.Resize(ctx, row.ID, epoch, row.Want.Size)
		}
	case OpTune:
		if d, ok := pool.(drivers.Tuner); ok {
			return d.Tune(ctx, p.createSpec())
		}
	case OpSeal:
		if d, ok := pool.(drivers.Sealer); ok {
			if err := p.keepStrayed(ctx); err != nil {
				return err
			}
			return d.Seal(ctx, row.ID, epoch)
		}
	case OpUnseal:
		if d, ok := pool.(drivers.Sealer); ok {
			return d.Unseal(ctx, row.ID, epoch)
		}
	case OpPrepare:
		return p.catchUp(ctx, s.Snapshot)
	case OpCheckRevert:
		return p.checkRevert(ctx, pool, s.Snapshot)
	case OpRevert:
		if d, ok := pool.(drivers.Reverter); ok {
			return p.revert(ctx, pool, d, s.Snapshot)
		}
	case OpSnapshot:
		if d, ok := pool.(drivers.Snapshotter); ok {
			_, err := d.CreateSnapshot(ctx, row.ID, epoch, s.Snapshot)
			p.noteCut(s.Snapshot) // also after an error: the call may have done its work
			return err
		}
	case OpAdoptSnapshot:
		if d, ok := pool.(drivers.SnapshotAdopter); ok {
			return d.AdoptSnapshot(ctx, row.ID, epoch, s.Snapshot, s.Object)
		}
	case OpReleaseSnapshot:
		if d, ok := pool.(drivers.SnapshotAdopter); ok {
			return d.ReleaseSnapshot(ctx, row.ID, epoch, s.Snapshot, s.Object)
		}
	case OpDeleteSnapshot:
		if d, ok := pool.(drivers.Snapshotter); ok {
			return d.DeleteSnapshot(ctx, row.ID, epoch, s.Snapshot)
		}
	}
	return fmt.Errorf("the pool cannot do this: %w", cairn.ErrNotSupported)
}

// revert takes the data back to where a new active replica begins, or to where a user wants it. In the first case clients go on with what
// they have locked. In the second the documents that they have open are not those in the share any more, and saving them must not undo
// the revert.
func (p *pass) revert(ctx context.Context, pool drivers.Pool, reverter drivers.Reverter, to cairn.SnapshotID) error {
	if !p.have.AtRevert { // else certainly nothing differs
		if err := reverter.Revert(ctx, p.id, p.epoch(), p.have.head(to)); err != nil {
			return p.classifyRevert(ctx, pool, to, err)
		}
	}
	if err := p.record(ctx); err != nil {
		return err
	}
	if task := p.view.Task(p.want.Share.ID); !task.Running() || task.Kind != cairn.TaskRevert {
		return nil
	}
	return p.endLocks(ctx, pool)
}

// endLocks removes the locks of clients from the data.
func (p *pass) endLocks(ctx context.Context, pool drivers.Pool) error {
	keeper, ok := p.cfg.Exporters[p.want.Share.Protocol].(drivers.LockKeeper)
	object := p.have.Object
	if !ok || object == nil || object.Root == "" {
		return nil
	}
	if sealer, ok := pool.(drivers.Sealer); ok && object.Sealed {
		if err := sealer.Unseal(ctx, p.id, p.want.Replica.Epoch); err != nil {
			return err
		}
	}
	return keeper.EndLocks(ctx, object.Root)
}

func (p *pass) createSpec() drivers.CreateSpec {
	row, share := p.want.Replica, p.want.Share
	return drivers.CreateSpec{
		ID: row.ID, Epoch: p.epoch(), Size: row.Want.Size, Format: share.Format, Specs: p.want.Specs, Label: string(share.Project) + "/" + share.Name,
	}
}

// quiesced holds writers while a pool without atomic snapshots cuts one, and while a size that the exporter enforces gets
// smaller: what was written meanwhile would be half in the snapshot, or beyond the size. Without an exporter nobody writes.
func (p *pass) quiesced(ctx context.Context, s Step) error {
	exporter, ok := p.cfg.Exporters[p.want.Share.Protocol].(drivers.Quiescer)
	shrinks := s.Op == OpResize && p.have.Object.Size > p.want.Replica.Want.Size && p.have.Info.Enforcement == drivers.EnforcedByExporter
	tears := s.Op == OpSnapshot && !p.have.Info.AtomicSnapshots
	if !ok && tears && p.served[p.want.Share.Protocol] != nil {
		return fmt.Errorf("clients of %s cannot be made to wait, and this pool needs time to create a snapshot: %w", p.want.Share.Protocol, cairn.ErrNotSupported)
	}
	if !ok || !shrinks && !tears {
		return p.change(ctx, s)
	}
	asked := time.Now()
	if !p.want.Share.Protocol.Traits().Holds { // its clients are sent away instead, and it may not let them in again
		defer p.served[p.want.Share.Protocol].doubt()
	}
	resume, err := exporter.Quiesce(ctx, drivers.ExportID{Replica: p.id})
	if err != nil {
		return fmt.Errorf("hold writers: %w", err)
	}
	defer resume()
	if err := p.change(ctx, s); err != nil {
		return err
	}
	resume()
	p.cfg.Logger.Info("writers were held", "replica", p.id, "share", p.want.Share.ID, "for", s.String(), "frozen", time.Since(asked))
	return nil
}

// serve calls the exporter.
func (p *pass) serve(ctx context.Context, s Step) error {
	table := p.served[p.want.Share.Protocol]
	if table == nil {
		return fmt.Errorf("this node has no exporter for %s: %w", p.want.Share.Protocol, cairn.ErrNotSupported)
	}
	opener, opens := p.pools()[p.want.Replica.Pool].(drivers.SnapshotOpener)
	opens = opens && s.Snapshot != ""
	if s.Op == OpUnexport {
		if err := table.unexport(ctx, drivers.ExportID{Replica: p.id, Snapshot: s.Snapshot}); err != nil || !opens {
			return err
		}
		return opener.CloseSnapshot(ctx, p.id, s.Snapshot)
	}
	if opens {
		if err := opener.OpenSnapshot(ctx, p.id, s.Snapshot); err != nil {
			return err
		}
	}
	locations, err := p.grant(ctx, table, s)
	if err == nil {
		p.locations[s.Snapshot] = locations
	} else if s.Export.Standby {
		return fmt.Errorf("clients cannot read this standby now: %w", err)
	}
	return err
}
