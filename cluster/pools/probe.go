package pools

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// A Probe counts ticks instead of reading the clock, so that a paused process blames no disk. A tick
// is a second at a timeout scale of 1.
const (
	checkTicks = 3
	// toolCheckTicks is the interval for LVM and ZFS, whose check runs tools and adds a line to the
	// zpool's history. Failed I/O also fails the measurement of free space, which starts a check.
	toolCheckTicks = 60
	// A check may take hangTicks while the device is known to complete no write, and busyTicks otherwise.
	hangTicks = 20
	busyTicks = 300
	// A failure ends after recoveryTicks without an error. Each relapse doubles that time, until the
	// pool has worked for maxRecoveryTicks.
	recoveryTicks    = 10
	maxRecoveryTicks = 900
	maxRelapses      = 7 // enough to reach maxRecoveryTicks
	// maxErrors is how many checks must fail without a recovery in between.
	maxErrors = 3
)

var errHangs = errors.New("its disk does not complete I/O")

// ioCounter is a driver that knows the activity of its disks. It replaces Probe.Writes.
type ioCounter interface {
	// CountCompletedIO returns cairn.ErrUnavailable if the disks certainly complete nothing.
	CountCompletedIO(ctx context.Context) (uint64, error)
}

// Probe decides whether the disk of one pool has failed: it returns errors, is read-only, or hangs.
// A full, busy or slow disk has not failed.
type Probe struct {
	// Driver returns the pool's driver. Only a drivers.DiskChecker is probed.
	Driver func() drivers.Pool
	// UsesTools selects the longer interval between checks.
	UsesTools bool
	// Writes returns a number that changes whenever the device completes a write. It may be nil.
	Writes func() uint64
	// TimeoutScale multiplies all times.
	TimeoutScale int
	// Report is called with the cause when the disk fails, and with nil when it has recovered.
	Report func(failure error)

	meter     *latencyMeter // may be nil
	isNewDisk func() bool   // true once after the disk was replaced; may be nil
	ticks     <-chan time.Time
	hasFailed bool
	errors    int // failed checks since the last recovery
	goodTicks int // ticks since the last failed check
	relapses  int
}

// Run checks the disk until ctx is done. Checks never overlap.
func (p *Probe) Run(ctx context.Context) {
	ticker := time.NewTicker(p.tickDuration())
	defer ticker.Stop()
	p.ticks = ticker.C
	interval := checkTicks
	if p.UsesTools {
		interval = toolCheckTicks
	}
	var failedCalls uint64
	for idle := 1; ; idle++ {
		select {
		case <-p.ticks:
		case <-ctx.Done():
			return
		}
		if p.goodTicks++; p.isNewDisk != nil && p.isNewDisk() && p.hasFailed {
			p.hasFailed, p.errors, p.relapses = false, 0, 0
			p.Report(nil)
		}
		driver, before := p.Driver(), failedCalls
		failedCalls = countFailedCalls(driver)
		disk, ok := driver.(drivers.DiskChecker)
		if !ok || idle < interval && p.errors == 0 && failedCalls == before && !p.meter.wasLastCheckSlow() {
			continue
		}
		idle = 0
		if err := p.check(ctx, disk); ctx.Err() == nil {
			p.record(err)
		}
	}
}

// check runs one check. It records a hang at once, but waits on, because each abandoned check would
// occupy a thread.
func (p *Probe) check(ctx context.Context, disk drivers.DiskChecker) error {
	var timing sync.WaitGroup
	defer timing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if p.meter != nil {
		timing.Go(func() { p.meter.timeCheck(ctx) })
	}
	result := make(chan error, 1)
	go func() { result <- disk.CheckDisk(ctx) }()
	var progress uint64
	for waited, stalled := 1, 0; waited <= busyTicks; waited++ {
		select {
		case err := <-result:
			return err
		case <-p.ticks:
		case <-ctx.Done():
			return ctx.Err()
		}
		stalled++
		if now := p.readProgress(ctx, disk, progress); now != progress {
			progress, stalled = now, 1
		}
		if stalled >= hangTicks {
			p.record(errHangs)
		}
	}
	return errHangs
}

func (p *Probe) tickDuration() time.Duration {
	return time.Second * time.Duration(max(1, p.TimeoutScale))
}

// readProgress returns a number that differs from last if the disk may have completed other I/O.
func (p *Probe) readProgress(ctx context.Context, disk drivers.DiskChecker, last uint64) uint64 {
	if counter, ok := disk.(ioCounter); ok {
		ctx, cancel := context.WithTimeout(ctx, p.tickDuration())
		defer cancel()
		switch n, err := counter.CountCompletedIO(ctx); {
		case err == nil:
			return n
		case !errors.Is(err, cairn.ErrUnavailable):
			return last + 1 // A disk that may be only busy must not be taken for one that hangs.
		}
	} else if p.Writes != nil {
		return p.Writes()
	}
	return last
}

func (p *Probe) record(err error) {
	switch {
	case isShortage(err):
	case err != nil:
		p.errors, p.goodTicks = p.errors+1, 0
		if !p.hasFailed && (p.errors >= maxErrors || errors.Is(err, errHangs)) {
			p.hasFailed = true
			p.Report(err)
		}
	case p.goodTicks >= maxRecoveryTicks && !p.hasFailed:
		p.errors, p.relapses = 0, 0
	case p.goodTicks >= min(recoveryTicks<<p.relapses, maxRecoveryTicks):
		if p.errors = 0; p.hasFailed {
			p.hasFailed, p.goodTicks, p.relapses = false, 0, min(p.relapses+1, maxRelapses)
			p.Report(nil)
		}
	}
}

// isShortage reports whether a check lacked space or another resource, which says nothing about the
// disk.
func isShortage(err error) bool {
	for _, shortage := range []error{cairn.ErrNoSpace, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.EAGAIN} {
		if errors.Is(err, shortage) {
			return true
		}
	}
	return false
}

// countFailedCalls returns how many of the driver's calls have ended as they would on a failed disk.
func countFailedCalls(driver drivers.Pool) (n uint64) {
	if tracked, ok := driver.(interface{ Calls() *calls.Calls }); ok {
		for kind, total := range tracked.Calls().Totals {
			if kind.SuggestsFailedDisk() {
				n += total.Calls
			}
		}
	}
	return n
}

// DescribeFailure returns the fault of a pool whose Probe has reported a failure.
func DescribeFailure(failure error) cairn.Fault {
	cause := "its disk returns errors (" + cairn.FaultOf(failure).Message + ")"
	advice := "see the kernel's log, and repair or replace the disk"
	var errno syscall.Errno
	switch {
	case errors.Is(failure, errHangs):
		cause = errHangs.Error()
	case errors.Is(failure, syscall.EROFS):
		cause = "its file system is read-only"
	case errors.Is(failure, syscall.ENOENT):
		cause, advice = "its files have vanished", "check that its disk is mounted, and that nothing is mounted over it"
	case errors.As(failure, &errno):
		cause = fmt.Sprintf("its disk returns errors (%v)", errno)
	}
	if repairable, ok := errors.AsType[repairableError](failure); ok {
		advice = repairable.Advice()
	}
	return cairn.Fault{Code: cairn.FaultDisk, Message: cause + "; " + advice}
}
