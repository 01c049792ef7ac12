package sim

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// faults holds the injected faults. ZFS.mu guards it.
type faults struct {
	texts   []string
	hanging chan struct{} // closed when commands stop hanging; nil if they do not hang
	denied  bool
}

func (f *faults) popInjectedFailure() (string, bool) {
	if len(f.texts) == 0 {
		return "", false
	}
	text := f.texts[0]
	f.texts = f.texts[1:]
	return text, true
}

// FailNext makes the next command change nothing, write text and a newline to stderr, and exit with 1.
// Repeated calls queue further failures.
func (z *ZFS) FailNext(text string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.faults.texts = append(z.faults.texts, text+"\n")
}

// Hang makes all later commands block before they have any effect, until release is called or their
// context is done.
func (z *ZFS) Hang() (release func()) {
	z.mu.Lock()
	defer z.mu.Unlock()
	hanging := make(chan struct{})
	z.faults.hanging = hanging
	return func() {
		z.mu.Lock()
		defer z.mu.Unlock()
		if z.faults.hanging == hanging {
			close(hanging)
			z.faults.hanging = nil
		}
	}
}

// waitWhileHanging blocks while Hang is in effect.
func (z *ZFS) waitWhileHanging(ctx context.Context, c tool.Cmd) error {
	z.mu.Lock()
	hanging := z.faults.hanging
	z.mu.Unlock()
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

// Deny makes commands run as a user without privileges, until allow is called.
func (z *ZFS) Deny() (allow func()) {
	return z.enableFault(&z.faults.denied)
}

// Suspend suspends a pool, as ZFS does when it loses its disks. zpool still lists the pool, but zfs
// cannot open its datasets. resume acts like "zpool clear".
func (z *ZFS) Suspend(pool string) (resume func()) {
	return z.enableFault(&z.pools[pool].suspended)
}

// Occupy makes a dataset busy, as an open file does, so that it cannot be unmounted until release
// is called.
func (z *ZFS) Occupy(name string) (release func(), err error) {
	z.mu.Lock()
	d := z.datasets[name]
	z.mu.Unlock()
	if d == nil || d.mountedAt == "" {
		return nil, fmt.Errorf("sim: %s is not mounted", name)
	}
	return z.enableFault(&d.occupied), nil
}

func (z *ZFS) enableFault(fault *bool) (off func()) {
	set := func(on bool) {
		z.mu.Lock()
		defer z.mu.Unlock()
		*fault = on
	}
	set(true)
	return func() { set(false) }
}

// Export removes a pool with all its datasets, as if its disks had been pulled before boot. restore
// imports it again with its contents.
func (z *ZFS) Export(name string) (restore func() error, err error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	p := z.pools[name]
	sets := z.subtree(name)
	for _, d := range reversedCopy(sets) {
		if err := z.unmount(d); err != nil {
			return nil, err
		}
	}
	p.exported = make(map[string]*dataset)
	for _, d := range sets {
		p.exported[d.name] = d
		delete(z.datasets, d.name)
	}
	return func() error {
		z.mu.Lock()
		defer z.mu.Unlock()
		for name, d := range p.exported {
			z.datasets[name] = d
		}
		p.exported = nil
		for _, d := range z.subtree(name) {
			if err := z.autoMount(d); err != nil {
				return err
			}
		}
		return nil
	}, nil
}
