package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/mirrorstore"
)

const (
	// conversionPoll is how often a conversion checks its task, its pool and its progress.
	conversionPoll = 500 * time.Millisecond
	// stalledSteps is how many step timeouts a conversion may pass without progress.
	stalledSteps = 5
)

// filler is a Mounter that can create the file system of a conversion.
type filler interface {
	// Fill formats the device, and calls fill with the empty directory for the share's files.
	Fill(ctx context.Context, share cairn.ShareID, device block.Device, fill func(root string) error) error
}

// fileConversion is one attempt to copy the files of an unexported share into a new volume. Its
// subject is that volume. It never changes the old replica.
type fileConversion struct {
	*subject
	attempt  int64
	progress atomic.Int64 // counts the changes to files and blocks
}

// convertFiles runs the next attempt of the conversion into the subject, and reports its result.
func (s *subject) convertFiles(ctx context.Context) error {
	task := s.view.ConversionInto(s.want.Replica)
	if task == nil {
		return nil // The old replica is still exported.
	}
	c := &fileConversion{subject: s, attempt: task.Attempts + 1}
	// The committed start also proves that the view is current, and the volume not in use.
	if err := s.propose(ctx, &fsm.AdvanceConversion{Node: s.cfg.Node, Replica: s.id, Attempt: c.attempt}); err != nil {
		return fmt.Errorf("start the conversion: %w", err)
	}
	if !c.isCurrent() {
		return nil
	}
	actors.SetStep(ctx, "copy the files into a volume")
	actors.ReleaseSlot(ctx)
	copying, stop := context.WithCancelCause(ctx)
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		stop(cmp.Or(c.fillVolume(copying, stop), errCopied))
	}()
	// A hung disk must not delay the report of a failure, but no other pass may overlap the copy.
	defer func() { <-copied }()
	c.watch(copying, stop)
	if err := context.Cause(copying); !errors.Is(err, errCopied) {
		return c.reportResult(ctx, err)
	}
	return c.reportResult(ctx, nil)
}

// errCopied ends the context of an attempt that has succeeded.
var errCopied = errors.New("all files are copied")

// isCurrent returns false once the attempt has ended. The local view may still lack its start.
func (c *fileConversion) isCurrent() bool {
	task := c.cfg.Viewer.View().ConversionInto(c.want.Replica)
	return task != nil && task.Attempts <= c.attempt
}

// watch stops a copy that is cancelled, stalls, or is about to fill a pool that other shares use.
func (c *fileConversion) watch(ctx context.Context, stop context.CancelCauseFunc) {
	poll := time.NewTicker(conversionPoll)
	defer poll.Stop()
	for last, changedAt := c.progress.Load(), time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-poll.C:
		}
		if now := c.progress.Load(); now != last {
			last, changedAt = now, time.Now()
		}
		if limit := stalledSteps * c.cfg.StepTimeout; time.Since(changedAt) > limit {
			stop(fmt.Errorf("the copy has made no progress for %v: %w", limit, cairn.ErrTimeout))
		} else if !c.isCurrent() {
			stop(cairn.ErrStale)
		} else if err := c.checkPoolHasSpace(ctx); err != nil {
			stop(err)
		}
	}
}

func (c *fileConversion) checkPoolHasSpace(ctx context.Context) error {
	pool, row := c.pool(), c.view.Pool(c.want.Replica.Pool)
	if pool == nil {
		return errPool
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.StepTimeout)
	defer cancel()
	// A pool that cannot be queried also fails or stalls the copy.
	if info, err := pool.Info(ctx); err == nil && row.IsFull(info.Free) {
		return fmt.Errorf("pool %s: has no room for a second copy of the files: %w", row.Name, cairn.ErrNoSpace)
	}
	return nil
}

// reportResult retries until the attempt has ended, because the next one would copy everything again.
func (c *fileConversion) reportResult(ctx context.Context, failure error) error {
	result := &fsm.AdvanceConversion{Node: c.cfg.Node, Replica: c.id, Attempt: c.attempt, IsDone: true, Fault: c.faultFromError(cairn.Fault{}, failure)}
	retry := time.NewTicker(conversionPoll)
	defer retry.Stop()
	for ctx.Err() == nil && c.isCurrent() {
		if err := c.propose(ctx, result); err == nil || errors.Is(err, cairn.ErrStale) {
			break
		}
		select {
		case <-ctx.Done():
		case <-retry.C:
		}
	}
	return shutdownError(ctx)
}

// fillVolume returns nil once a new volume durably has all files.
func (c *fileConversion) fillVolume(ctx context.Context, stop context.CancelCauseFunc) error {
	mounter, canFill := c.cfg.Mounter.(filler)
	pool, canMirror := c.pool().(mirrorstore.Pool)
	if !canFill || !canMirror {
		return fmt.Errorf("this node cannot create a file system in the pool: %w", cairn.ErrNotSupported)
	}
	// Without the old replica, an earlier attempt's volume must not be discarded.
	from, err := c.openSource(ctx)
	if err != nil {
		return fmt.Errorf("open the old replica: %w", err)
	}
	defer from.Release()
	if err := c.createVolume(ctx, pool); err != nil {
		return fmt.Errorf("create the volume: %w", err)
	}
	store, err := mirrorstore.Open(ctx, mirrorstore.Config{Pool: pool, Replica: c.id, Specs: c.want.Specs, Writers: c.mirrorWriters, Changed: func(cairn.SnapshotID) {}})
	if err != nil {
		return fmt.Errorf("open the volume: %w", err)
	}
	device := &strictDevice{Device: store, progress: &c.progress, fail: stop}
	err = mounter.Fill(ctx, c.want.Share.ID, device, func(root string) error { return c.copyFiles(ctx, from, root) })
	if device.detach(); err == nil {
		err = wrapError("flush the volume", store.Flush(ctx))
	}
	return errors.Join(err, store.Close())
}

// createVolume discards what an earlier attempt has left. It also creates the metadata, so that a
// full pool fails the conversion while the old replica still exists.
func (c *fileConversion) createVolume(ctx context.Context, pool mirrorstore.Pool) error {
	spec := c.buildCreateSpec()
	if err := pool.Delete(ctx, c.id, spec.Epoch); err != nil {
		return err
	}
	if err := mirrorstore.ResetMetadata(ctx, pool, c.id); err != nil {
		return err
	}
	_, err := pool.Create(ctx, spec)
	return err
}

func (c *fileConversion) copyFiles(ctx context.Context, from *tree.Dir, root string) error {
	to, err := tree.Open(unix.AT_FDCWD, root)
	if err != nil {
		return err
	}
	defer to.Release()
	do := tree.DoUntilCancelled(ctx)
	copier := tree.Copier{Do: func(step string, change func() error) error {
		c.progress.Add(1)
		return do(step, change)
	}}
	err = copier.Copy(ctx, from, to)
	if errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("its files do not fit into a file system of %s; extend the share first: %w", cairn.FormatSize(c.want.Replica.Want.Size), cairn.ErrNoSpace)
	}
	return wrapError("copy the files", err)
}

func (c *fileConversion) openSource(ctx context.Context) (*tree.Dir, error) {
	source := c.view.Replica(c.want.Share.Active)
	pool := c.pools()[source.Pool]
	if pool == nil {
		return nil, errPool
	}
	object, err := pool.Stat(ctx, source.ID)
	if err != nil {
		return nil, err
	}
	if !object.Ready || object.Format == cairn.FormatBlock {
		return nil, fmt.Errorf("is not a complete directory: %w", cairn.ErrCorrupt)
	}
	return tree.Open(unix.AT_FDCWD, object.Root)
}

// strictDevice fails a conversion at the first failed request. The file system need not report such
// a failure of its background writes, and a later flush may succeed without them.
type strictDevice struct {
	block.Device
	progress *atomic.Int64
	fail     func(error)

	mu         sync.RWMutex
	isDetached bool
}

// detach waits for the running requests, and rejects all later ones.
func (d *strictDevice) detach() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.isDetached = true
}

func (d *strictDevice) run(request func() error) error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if d.isDetached {
		return cairn.ErrStale
	}
	err := request()
	if d.progress.Add(1); errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		d.fail(fmt.Errorf("the pool has no room for a second copy of the files: %w", cairn.ErrNoSpace))
	} else if err != nil {
		d.fail(fmt.Errorf("the new volume has failed: %w", err))
	}
	return err
}

func (d *strictDevice) Read(ctx context.Context, p []byte, offset int64) error {
	return d.run(func() error { return d.Device.Read(ctx, p, offset) })
}

func (d *strictDevice) Write(ctx context.Context, p []byte, offset int64) error {
	return d.run(func() error { return d.Device.Write(ctx, p, offset) })
}

func (d *strictDevice) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	return d.run(func() error { return d.Device.Zero(ctx, r, mayPunch) })
}

func (d *strictDevice) Flush(ctx context.Context) error {
	return d.run(func() error { return d.Device.Flush(ctx) })
}
