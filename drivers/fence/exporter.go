package fence

import (
	"context"
	"fmt"
	"io"
	"net/netip"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Export implements drivers.Exporter. An export that needs fencing is served only behind the gate
// (the packet filter). For such an export it returns cairn.ErrNotSupported if this machine cannot
// create a gate, and cairn.ErrUnavailable if the gate must be created while the node has no lease.
func (k *FencedExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if !needsFencing(spec) {
		locations, err := k.config.Exporter.Export(ctx, spec)
		if err == nil {
			// Stop tracking the export as fenced, in case its previous spec needed fencing.
			k.untrackExport(ctx, spec.ID)
		}
		return locations, err
	}
	if cause := k.SupportError(); cause != nil {
		return nil, fmt.Errorf("export replica %s: %w", spec.ID.Replica, newFencingUnsupportedError(cause))
	}
	k.trackPendingExport(spec)
	defer k.clearPendingExport(spec.ID)
	if err := k.ensureGate(ctx); err != nil {
		return nil, fmt.Errorf("export replica %s: %w", spec.ID.Replica, err)
	}
	locations, err := k.config.Exporter.Export(ctx, spec)
	if err == nil {
		err = k.config.Addresses.probeIfNew(ctx, spec)
	}
	if err == nil {
		k.setServiceAddress(ctx, spec.ID, spec.Address)
	}
	return locations, err
}

// Unexport removes an export. It removes the service address first, because a client that gets no
// response retries and finds the next server, whereas a client that is told that the share is gone
// gives up.
func (k *FencedExporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	k.setServiceAddress(ctx, id, netip.Prefix{})
	if err := k.config.Exporter.Unexport(ctx, id); err != nil {
		return err
	}
	k.untrackExport(ctx, id)
	return nil
}

// Exports implements drivers.Exporter.
func (k *FencedExporter) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	return k.config.Exporter.Exports(ctx)
}

// Fence implements drivers.Exporter.
func (k *FencedExporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	return k.config.Exporter.Fence(ctx, id, below)
}

// CheckPool implements drivers.PoolChecker.
func (k *FencedExporter) CheckPool(info drivers.Info) error {
	if checker, ok := k.config.Exporter.(drivers.PoolChecker); ok {
		return checker.CheckPool(info)
	}
	return nil
}

// Close closes the wrapped exporter. It lets the packet filter gate and the service addresses
// expire, which also fences a server that Cairn cannot stop.
func (k *FencedExporter) Close() error {
	if closer, ok := k.config.Exporter.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

// RemoveGate removes the packet filter gate of an exporter that has no exports and will get none.
// Run must have returned.
func (k *FencedExporter) RemoveGate(ctx context.Context) error {
	k.gateMu.Lock()
	defer k.gateMu.Unlock()
	if k.state == absent {
		return nil
	}
	return k.config.Gate.Remove(ctx)
}

// trackPendingExport records that clients may reach the export from now on, although Export has not
// finished.
func (k *FencedExporter) trackPendingExport(spec drivers.ExportSpec) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pending[spec.ID] = spec
	if _, known := k.fenced[spec.ID]; !known {
		k.fenced[spec.ID] = netip.Prefix{}
	}
}

func (k *FencedExporter) clearPendingExport(id drivers.ExportID) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.pending, id)
}

func (k *FencedExporter) untrackExport(ctx context.Context, id drivers.ExportID) {
	k.setServiceAddress(ctx, id, netip.Prefix{})
	if k.config.Addresses != nil {
		k.config.Addresses.exported.Delete(id)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, entering := k.pending[id]; !entering {
		delete(k.fenced, id)
	}
}

// setServiceAddress records the service address of a fenced export and removes its previous one. A
// failed removal is only logged, because the address expires anyway.
func (k *FencedExporter) setServiceAddress(ctx context.Context, id drivers.ExportID, address netip.Prefix) {
	k.mu.Lock()
	old, known := k.fenced[id]
	if known {
		k.fenced[id] = address
	}
	k.mu.Unlock()
	if address.IsValid() && old != address {
		k.hasNewAddress.Store(true)
	}
	if !known || old == address || !old.IsValid() {
		return
	}
	if err := k.config.Addresses.Drop(ctx, old); err != nil {
		k.config.Logger.Warn("service address could not be removed; it expires within seconds", "address", old, "error", err)
	}
}

// desiredAddresses returns the set of service addresses that must be assigned to this node.
func (k *FencedExporter) desiredAddresses() map[netip.Prefix]bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	all := make(map[netip.Prefix]bool)
	for _, address := range k.fenced {
		if address.IsValid() {
			all[address] = true
		}
	}
	return all
}

// hasNoFencedExports reports whether no known export needs fencing.
func (k *FencedExporter) hasNoFencedExports() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.fenced) == 0 && len(k.pending) == 0
}

// listFencedExports returns the current and pending exports that need fencing.
func (k *FencedExporter) listFencedExports(ctx context.Context) ([]drivers.ExportSpec, error) {
	k.mu.Lock()
	var all []drivers.ExportSpec
	for _, spec := range k.pending {
		all = append(all, spec)
	}
	k.mu.Unlock()
	// Read the served exports after the pending ones, so that an export that finishes meanwhile is
	// in one of the lists.
	served, err := k.config.Exporter.Exports(ctx)
	for _, spec := range served {
		if needsFencing(spec) {
			all = append(all, spec)
		}
	}
	return all, err
}
