package nbd

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// FlushFailures returns the cause for each volume whose flushes all fail because it may have lost
// writes. It does not access any disk.
func (e *Exporter) FlushFailures() map[cairn.ReplicaID]error {
	e.mu.RLock()
	defer e.mu.RUnlock()
	failures := make(map[cairn.ReplicaID]error)
	for id, v := range e.volumes {
		if err := v.device.flushFailure(); err != nil {
			failures[id.Replica] = err
		}
	}
	return failures
}

// flushFailure returns the error of the first failed sync, or nil.
func (d *device) flushFailure() error {
	if plain, ok := d.Device.(*plainVolume); ok {
		if cause := plain.syncFailure.Load(); cause != nil {
			return *cause
		}
	}
	return nil
}

// canForgetFlushFailure reports whether a flush has failed, and spec admits none of the clients
// that may have lost writes. A new connection is not enough: QEMU reconnects, repeats only the flush,
// and would take its success for the durability of the lost writes.
func (v *volume) canForgetFlushFailure(spec drivers.ExportSpec) bool {
	mayWrite := func(r cairn.AccessRule) bool { return r.Level == cairn.AccessRW && !r.State.Denied() }
	remains := func(old cairn.AccessRule) bool {
		return mayWrite(old) && slices.ContainsFunc(spec.Rules, func(r cairn.AccessRule) bool { return r.ID == old.ID && mayWrite(r) })
	}
	return v.device.flushFailure() != nil && !v.isSuspended() && !slices.ContainsFunc(v.settings.Load().spec.Rules, remains)
}

// discardLostWrites closes the connections of a volume whose flush has failed, and evicts its cached
// pages. Lost ones count as clean, so the next host would otherwise read data that the disk lacks.
func (v *volume) discardLostWrites(ctx context.Context) error {
	if err := v.shutdown(ctx); err != nil {
		return err
	}
	file := v.device.Device.(*plainVolume).File
	_, err := runCancelable(ctx, func() (struct{}, error) {
		_ = file.SyncData() // Dirty pages cannot be evicted. No client was told that they are durable.
		return struct{}{}, blockfile.Control(file.File, "fadvise", func(fd int) error { return unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) })
	}, nil)
	return err
}
