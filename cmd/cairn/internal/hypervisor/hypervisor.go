// Package hypervisor has what the libvirt hook and the Proxmox plugin share. Each of their calls is
// a process, which must wait for the cluster and for the other calls on its machine.
package hypervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// Retry repeats an idempotent step while its error is retryable. If ctx ends, it returns the error
// of the last complete attempt.
func Retry(ctx context.Context, interval time.Duration, isRetryable func(error) bool, step func() error) error {
	var last error
	for {
		err := step()
		if err == nil || !isRetryable(err) {
			return err
		}
		if last == nil || ctx.Err() == nil { // An interrupted attempt reports only the deadline.
			last = err
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return last
		}
	}
}

// WithLock calls run while no other process has the lock with that name in dir. It returns
// cairn.ErrBusy if ctx ends first.
func WithLock(ctx context.Context, dir, name string, run func() error) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(filepath.Join(dir, name+".lock"), os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	isHeld := func(err error) bool { return errors.Is(err, unix.EWOULDBLOCK) }
	err = Retry(ctx, 50*time.Millisecond, isHeld, func() error { return unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB) })
	if isHeld(err) {
		return fmt.Errorf("%s: another task of this host is changing it; try again: %w", name, cairn.ErrBusy)
	}
	if err != nil {
		return fmt.Errorf("lock of %s: %w", name, err)
	}
	return run()
}
