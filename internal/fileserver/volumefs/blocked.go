package volumefs

import (
	"context"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// blockedTimeout is how long a call may wait for the lease, or for enough mirrors.
	blockedTimeout = 10 * time.Second
	checkInterval  = 100 * time.Millisecond
)

// whyBlocked returns why the requests of an export's device wait, or nil. The error wraps
// cairn.ErrStale if they can never complete.
func (m *Mounter) whyBlocked(spec drivers.ExportSpec) error {
	var err error
	if source, ok := spec.Primary.(primary); ok {
		err = source.WhyBlocked()
	}
	switch {
	case spec.ID.Snapshot == "":
		return errors.Join(err, m.config.Guard.Check(spec.ID.Replica, spec.Epoch))
	case errors.Is(err, cairn.ErrStale):
		return err
	}
	return nil // A snapshot needs neither the lease nor mirrors.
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

// abortIfStale ends a server's call that ignores ctx and waits for a device of an old primary. The
// call must have returned before stop is called.
func (f *fileSystem) abortIfStale(ctx context.Context) (stop func()) {
	returned := make(chan struct{})
	context.AfterFunc(ctx, func() {
		if errors.Is(context.Cause(ctx), cairn.ErrStale) {
			select {
			case <-returned:
			case <-time.After(stopTimeout):
				f.abort()
			}
		}
	})
	return func() { close(returned) }
}
