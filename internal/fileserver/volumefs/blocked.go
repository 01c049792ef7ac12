package volumefs

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// blockedTimeout is how long a call may wait for the lease, a primary or enough mirrors.
	blockedTimeout = 5 * time.Second
	checkInterval  = 100 * time.Millisecond
)

// whyBlocked returns why the requests of an export's device wait, or nil. The error wraps
// cairn.ErrStale only if the epoch has passed.
func (m *Mounter) whyBlocked(spec drivers.ExportSpec) error {
	isLive := spec.ID.Snapshot == "" // A snapshot needs neither the lease nor mirrors.
	if err := m.config.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil && isLive {
		return err
	}
	source, ok := spec.Primary.(primary)
	if !ok {
		return nil
	}
	switch err := source.WhyBlocked(); {
	case errors.Is(err, cairn.ErrStale):
		// ErrStale would end the actor's pass, whose next step may free space for the primary.
		return fmt.Errorf("its primary has stopped: %w", cairn.ErrUnavailable)
	case isLive:
		return err
	}
	return nil
}

// untilBlocked returns a context that is done once the export's device stays blocked. Clients may
// wait forever, but the replica's actor has to notice a new role or primary.
func (m *Mounter) untilBlocked(ctx context.Context, spec drivers.ExportSpec) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		tick := time.NewTicker(checkInterval)
		defer tick.Stop()
		for lastUsable := time.Now(); ; {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			if err := m.whyBlocked(spec); err == nil {
				lastUsable = time.Now()
			} else if errors.Is(err, cairn.ErrStale) || time.Since(lastUsable) >= blockedTimeout {
				cancel(err)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// abortAfter fails the device if a call outlasts ctx, which a system call on the mount would. The
// caller must call stop when it returns.
func (f *fileSystem) abortAfter(ctx context.Context) (stop func()) {
	returned := make(chan struct{})
	context.AfterFunc(ctx, func() {
		select {
		case <-returned:
		case <-time.After(stopTimeout):
			f.abort()
		}
	})
	return func() { close(returned) }
}
