package lvmsim

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// faults holds the injected faults. It is guarded by LVM.mu.
type faults struct {
	failures []string
	hanging  chan struct{} // closed when commands stop hanging; nil unless they hang
	pulled   []string      // disks that are removed from the machine
	kill     Moment        // point at which the next lvcreate is killed
	metadata float64       // metadata usage of the thin pool, in percent; 0 means nearly empty
	// groupMetadata is the usage of the volume group's metadata area, in percent.
	groupMetadata int
}

func (f *faults) popInjectedFailure() (string, bool) {
	if len(f.failures) == 0 {
		return "", false
	}
	text := f.failures[0]
	f.failures = f.failures[1:]
	return text, true
}

// FailNext makes the next command write text and a newline to stderr and exit with status 5,
// without changing anything. Repeated calls queue up.
func (l *LVM) FailNext(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.failures = append(l.faults.failures, "  "+text+"\n")
}

// Hang blocks every later command, before it has any effect, until release is called or the
// command's context is done.
func (l *LVM) Hang() (release func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	hanging := make(chan struct{})
	l.faults.hanging = hanging
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.faults.hanging == hanging {
			close(hanging)
			l.faults.hanging = nil
		}
	}
}

// waitWhileHanging blocks while Hang is in effect.
func (l *LVM) waitWhileHanging(ctx context.Context, c tool.Cmd) error {
	l.mu.Lock()
	hanging := l.faults.hanging
	l.mu.Unlock()
	if hanging == nil {
		return nil
	}
	select {
	case <-hanging:
		return nil
	case <-ctx.Done():
		return newCancellationError(c, "killed; outcome unknown, check before trying again", ctx.Err(), cairn.ErrUnknownOutcome)
	}
}

// Pull removes a disk from the machine until putBack is called.
func (l *LVM) Pull(disk string) (putBack func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.pulled = append(l.faults.pulled, disk)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.faults.pulled = slices.DeleteFunc(l.faults.pulled, func(one string) bool { return one == disk })
	}
}

// metadataLimitPercent is the metadata usage from which LVM creates no volumes in a small thin
// pool.
const metadataLimitPercent = 75.0

// FillMetadata sets the metadata usage of the thin pool, in percent.
func (l *LVM) FillMetadata(percent float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.metadata = percent
}

// Size of a volume group's default metadata area, and its free space in an empty group, in bytes.
const (
	groupMetadataSize = 1044480
	groupMetadataFree = 520192
)

// FillGroupMetadata sets the reported usage of the volume group's metadata area, in percent.
func (l *LVM) FillGroupMetadata(percent int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.groupMetadata = percent
}

// InvalidateSnapshot marks a thick snapshot invalid, as the kernel does after a disk error.
func (l *LVM) InvalidateSnapshot(name string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	v := l.findVolume(name)
	if v == nil || v.thick == nil || v.thick.originSize == 0 {
		return fmt.Errorf("lvmsim: %s is not a thick snapshot", name)
	}
	v.thick.isInvalid = true
	return nil
}

// Use describes how a volume's device is in use, in the wording of LVM's messages.
type Use string

// The ways in which a device can be in use.
const (
	Idle    Use = ""
	Open    Use = "in use"
	Mounted Use = "contains a filesystem in use"
	Stacked Use = "is used by another device"
)

// Occupy marks a volume's device as busy until leave is called.
func (l *LVM) Occupy(name string, use Use) (leave func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	v := l.findVolume(name)
	if v == nil || !v.active {
		return nil, fmt.Errorf("lvmsim: %s has no device", name)
	}
	v.busy = use
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		v.busy = Idle
	}, nil
}
