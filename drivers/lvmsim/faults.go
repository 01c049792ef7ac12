package lvmsim

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// faults are what goes wrong. They are guarded by LVM.mu.
type faults struct {
	texts    []string
	hanging  chan struct{} // closed when tools answer again; nil while they do
	pulled   []string      // disks
	kill     Moment        // at which the next lvcreate is killed
	metadata float64       // how full that of the thin pool is, in percent; 0: nearly empty
	// groupMetadata is how full the metadata area of the volume group is, in percent.
	groupMetadata int
}

func (f *faults) next() (string, bool) {
	if len(f.texts) == 0 {
		return "", false
	}
	text := f.texts[0]
	f.texts = f.texts[1:]
	return text, true
}

// FailNext makes the next command change nothing, write text and a newline to stderr, and exit with 5. Several wait in line.
func (l *LVM) FailNext(text string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.texts = append(l.faults.texts, "  "+text+"\n")
}

// Hang makes every command from now on wait, having done nothing, until release is called or its context ends.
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

// wait waits while tools hang.
func (l *LVM) wait(ctx context.Context, c tool.Cmd) error {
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
		return ended(c, "killed; outcome unknown, check before trying again", ctx.Err(), cairn.ErrUnknownOutcome)
	}
}

// Pull takes a disk away from the machine.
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

// lowMetadata is how full the metadata of a small thin pool may be, in percent, for LVM to make a volume in it.
const lowMetadata = 75.0

// FillMetadata fills the metadata of the thin pool, up to so many percent.
func (l *LVM) FillMetadata(percent float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.metadata = percent
}

// The default metadata area of a volume group, and what is free of it in an empty group, in bytes.
const (
	groupMetadataSize = 1044480
	groupMetadataFree = 520192
)

// FillGroupMetadata sets how full LVM reports the metadata area of the volume group, in percent.
func (l *LVM) FillGroupMetadata(percent int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.faults.groupMetadata = percent
}

// Lose makes the kernel give a thick snapshot up, as after an error of the disk.
func (l *LVM) Lose(name string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	v := l.find(name)
	if v == nil || v.thick == nil || v.thick.cut == 0 {
		return fmt.Errorf("lvmsim: %s is no thick snapshot", name)
	}
	v.thick.lost = true
	return nil
}

// Use is how the device of a volume is in use, in the words of LVM.
type Use string

// The ways to use a device.
const (
	Idle    Use = ""
	Open    Use = "in use"
	Mounted Use = "contains a filesystem in use"
	Stacked Use = "is used by another device"
)

// Occupy makes the device of a volume busy.
func (l *LVM) Occupy(name string, use Use) (leave func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	v := l.find(name)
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
