package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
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
	"github.com/cairn-storage/cairn/internal/block/volume"
)

const (
	// conversionPoll is how often a conversion checks its task, its pool and its progress.
	conversionPoll = 500 * time.Millisecond
	// stalledSteps is how many step timeouts a conversion may pass without progress.
	stalledSteps = 5
	// withdrawalPoll is how often a conversion checks whether the last pass may start. Clients wait.
	withdrawalPoll = 20 * time.Millisecond
	// shortPass is the duration of a pass after which the share is withdrawn without a further one.
	shortPass = 2 * time.Second
	// maxInterruptedPasses limits how often clients may end a pass by moving its directory.
	maxInterruptedPasses = 10
)

// filler is a Mounter that can create the file system of a conversion.
type filler interface {
	// Fill formats the device, and calls fill with the empty directory for the share's files.
	Fill(ctx context.Context, share cairn.ShareID, device block.Device, fill func(root string, sync func() error) error) error
	// Root returns the directory with the files of an exported replica, or "".
	Root(cairn.ReplicaID) string
}

// fileConversion is one attempt to copy the files of a share into a new volume. Its subject
// is that volume. It never changes the old replica.
type fileConversion struct {
	*subject
	attempt  int64
	progress atomic.Int64 // counts the changes to files and blocks
}

// convertFiles runs the next attempt of the conversion into the subject, and reports its result.
func (s *subject) convertFiles(ctx context.Context) error {
	task := s.view.ConversionInto(s.want.Replica)
	if task == nil {
		return nil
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

func (c *fileConversion) reportResult(ctx context.Context, failure error) error {
	c.proposeUntilAccepted(ctx, &fsm.AdvanceConversion{Node: c.cfg.Node, Replica: c.id, Attempt: c.attempt, IsDone: true, Fault: c.faultFromError(cairn.Fault{}, failure)})
	return shutdownError(ctx)
}

// proposeUntilAccepted retries while the attempt runs, because the next would start from zero.
func (c *fileConversion) proposeUntilAccepted(ctx context.Context, command *fsm.AdvanceConversion) {
	retry := time.NewTicker(conversionPoll)
	defer retry.Stop()
	for ctx.Err() == nil && c.isCurrent() {
		if err := c.propose(ctx, command); err == nil || errors.Is(err, cairn.ErrStale) {
			break
		}
		select {
		case <-ctx.Done():
		case <-retry.C:
		}
	}
}

// fillVolume returns nil once a new volume durably has all files.
func (c *fileConversion) fillVolume(ctx context.Context, stop context.CancelCauseFunc) error {
	mounter, canFill := c.cfg.Mounter.(filler)
	pool, canMirror := c.pool().(volume.Pool)
	if !canFill || !canMirror {
		return fmt.Errorf("this node cannot create a file system in the pool: %w", cairn.ErrNotSupported)
	}
	// Without the old replica, an earlier attempt's volume must not be discarded.
	if err := c.useSource(ctx, mounter, true, func(*tree.Dir) error { return nil }); err != nil {
		return err
	}
	cipher, err := c.openCipher(ctx, c.view.KeyOf(c.want.Replica))
	if err != nil {
		return err
	}
	// The metadata is created now, so that a full pool fails the conversion while the old replica exists.
	store, err := volume.Recreate(ctx, volume.Config{Pool: pool, Replica: c.id, Specs: c.want.Specs, Writers: c.mirrorWriters}, c.buildCreateSpec(), cipher)
	if err != nil {
		return fmt.Errorf("create the volume: %w", err)
	}
	device := &strictDevice{Device: store, progress: &c.progress, fail: stop}
	err = mounter.Fill(ctx, c.want.Share.ID, device, func(root string, sync func() error) error { return c.copyFiles(ctx, mounter, root, sync) })
	if device.detach(); err == nil {
		err = wrapError("flush the volume", store.Flush(ctx))
	}
	return errors.Join(err, store.Close())
}

func (c *fileConversion) copyFiles(ctx context.Context, mounter filler, root string, sync func() error) error {
	to, err := tree.Open(unix.AT_FDCWD, root)
	if err != nil {
		return err
	}
	defer to.Release()
	do := tree.DoUntilCancelled(ctx)
	updater := tree.NewUpdater(func(step string, change func() error) error {
		c.progress.Add(1)
		return do(step, change)
	})
	updater.IgnoresDevice = c.want.Share.IsOnVolume // The last pass has another loop device.
	if err = c.useSource(ctx, mounter, true, func(from *tree.Dir) error { return copyWhileServed(ctx, updater, from, to, sync) }); err == nil {
		err = c.copyAfterWithdrawal(ctx, mounter, updater, to)
	}
	if errors.Is(err, unix.ENOSPC) {
		advice := "extend the share first"
		if c.want.Share.IsOnVolume {
			advice = "choose a larger size"
		}
		return fmt.Errorf("its files do not fit into a file system of %s; %s: %w", cairn.FormatSize(c.want.Replica.Want.Size), advice, cairn.ErrNoSpace)
	}
	return wrapError("copy the files", err)
}

// copyWhileServed repeats passes while that halves their duration, because the last pass must copy
// what has changed during the one before it. Each ends with a sync, for which no client waits yet.
func copyWhileServed(ctx context.Context, updater *tree.Updater, from, to *tree.Dir, sync func() error) error {
	previous := time.Duration(math.MaxInt64)
	for interrupted := 0; interrupted < maxInterruptedPasses; {
		start := time.Now()
		isComplete, err := updater.Prepare(ctx, from, to)
		if err != nil {
			return err
		}
		if !isComplete {
			interrupted++
			continue
		}
		err = sync()
		duration := time.Since(start)
		if err != nil || duration < shortPass || duration > previous/2 {
			return err
		}
		previous = duration
	}
	return fmt.Errorf("clients keep changing the directories that are being read; try again later: %w", cairn.ErrBusy)
}

// copyAfterWithdrawal has the share withdrawn, and then runs the last pass.
func (c *fileConversion) copyAfterWithdrawal(ctx context.Context, mounter filler, updater *tree.Updater, to *tree.Dir) error {
	c.proposeUntilAccepted(ctx, &fsm.AdvanceConversion{Node: c.cfg.Node, Replica: c.id, Attempt: c.attempt, IsPrepared: true})
	poll := time.NewTicker(withdrawalPoll)
	defer poll.Stop()
	for !c.canFinish() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-poll.C:
		}
	}
	// The pool may have been mounted again since the first pass.
	return c.useSource(ctx, mounter, false, func(from *tree.Dir) error { return updater.Finish(ctx, from, to) })
}

// canFinish ignores the withdrawal for an earlier attempt, which a lagging view may still show.
func (c *fileConversion) canFinish() bool {
	task := c.cfg.Viewer.View().ConversionInto(c.want.Replica)
	return task != nil && task.Attempts == c.attempt && fsm.CanFinishConversion(task)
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
