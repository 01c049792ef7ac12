package export

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

// MaxSuspendWait is how long Suspend waits for a client's requests before it disconnects the client.
// The other clients wait meanwhile.
const MaxSuspendWait = 5 * time.Second

// Suspend makes requests wait, and closes the volume's device but not its sessions. Exports then
// lists the volume without Root and Primary. The next Apply continues on its device, which must
// have the same data. After an error the caller must call Unexport.
func (t *Table) Suspend(ctx context.Context, id drivers.ExportID) error {
	v, _ := t.lookup(id)
	if v == nil || v.isSuspended() {
		return nil
	}
	// The first flush shortens the pause. The second reveals lost writes, which clients would
	// otherwise take for flushed on the next device.
	for _, step := range []func(context.Context) error{v.flush, v.pauseClients, v.flush} {
		if err := step(ctx); err != nil {
			return fmt.Errorf("suspend %s: %w", id, err)
		}
	}
	v.device.close()
	suspended := *v.settings.Load()
	suspended.Spec.Root, suspended.Spec.Primary = "", nil
	v.settings.Store(&suspended)
	return nil
}

func (v *Volume) isSuspended() bool { return v.settings.Load().Spec.Root == "" }

func (v *Volume) flush(ctx context.Context) error {
	opened := v.device
	_, err := runCancelable(ctx, func() (struct{}, error) { return struct{}{}, opened.Device.Flush(ctx) }, nil)
	return err
}

// pauseClients acquires the whole in-flight limit of each session, so that none has a request.
func (v *Volume) pauseClients(ctx context.Context) error {
	v.mu.Lock()
	v.paused = make(map[*Session]struct{})
	running := slices.Collect(maps.Keys(v.sessions))
	v.mu.Unlock()
	waiting, cancel := context.WithTimeout(ctx, MaxSuspendWait)
	defer cancel()
	for _, c := range running {
		if c.Budget.TryAcquire(MaxPayload) || c.Budget.Acquire(waiting, MaxPayload) == nil {
			v.mu.Lock()
			v.paused[c] = struct{}{}
			v.mu.Unlock()
		}
	}
	return v.CloseSessions(ctx, func(c *Session) bool {
		_, isPaused := v.paused[c]
		return !isPaused
	})
}

// resume continues a suspended volume on the device of spec. After an error it stays suspended.
func (t *Table) resume(ctx context.Context, v *Volume, spec drivers.ExportSpec) error {
	opened, err := t.openDevice(ctx, v, spec)
	if err != nil {
		return err
	}
	suspended := v.settings.Load()
	t.mu.Lock()
	v.device, v.verifier = opened, newVerifier(spec)
	t.mu.Unlock()
	if err := v.applySpec(ctx, spec); err != nil {
		opened.close()
		v.settings.Store(suspended)
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for c := range v.paused {
		c.Budget.Release(MaxPayload)
	}
	v.paused = nil
	return nil
}
