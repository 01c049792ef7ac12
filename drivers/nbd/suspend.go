package nbd

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

// maxSuspendWait is how long Suspend waits for a client's requests before it disconnects the client.
// The other clients wait meanwhile.
const maxSuspendWait = 5 * time.Second

// Suspend makes requests wait, and closes the volume's device but not its connections. Exports then
// lists the volume without Root and Primary. The next Export continues on its device, which must
// have the same data. After an error the caller must call Unexport.
func (e *Exporter) Suspend(ctx context.Context, id drivers.ExportID) error {
	v, _ := e.lookupExport(id)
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
	suspended.spec.Root, suspended.spec.Primary = "", nil
	v.settings.Store(&suspended)
	return nil
}

func (v *volume) isSuspended() bool { return v.settings.Load().spec.Root == "" }

func (v *volume) flush(ctx context.Context) error {
	opened := v.device
	_, err := runCancelable(ctx, func() (struct{}, error) { return struct{}{}, opened.Device.Flush(ctx) }, nil)
	return err
}

// pauseClients acquires the whole in-flight limit of each connection, so that none has a request.
func (v *volume) pauseClients(ctx context.Context) error {
	v.mu.Lock()
	v.paused = make(map[*connection]struct{})
	running := slices.Collect(maps.Keys(v.connections))
	v.mu.Unlock()
	waiting, cancel := context.WithTimeout(ctx, maxSuspendWait)
	defer cancel()
	for _, c := range running {
		if c.budget.TryAcquire(maxPayload) || c.budget.Acquire(waiting, maxPayload) == nil {
			v.mu.Lock()
			v.paused[c] = struct{}{}
			v.mu.Unlock()
		}
	}
	return v.disconnectClients(ctx, func(c *connection) bool {
		_, isPaused := v.paused[c]
		return !isPaused
	})
}

// resume continues a suspended volume on the device of spec. After an error it stays suspended.
func (e *Exporter) resume(ctx context.Context, v *volume, spec drivers.ExportSpec) error {
	opened, err := e.openDevice(ctx, v, spec)
	if err != nil {
		return err
	}
	suspended := v.settings.Load()
	e.mu.Lock()
	v.device, v.verifier = opened, newVerifier(spec)
	e.mu.Unlock()
	if err := v.applySpec(ctx, spec); err != nil {
		opened.close()
		v.settings.Store(suspended)
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	for c := range v.paused {
		c.budget.Release(maxPayload)
	}
	v.paused = nil
	return nil
}
