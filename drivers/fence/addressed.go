package fence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// addressInterval is how often an AddressedExporter checks the lease while it has addresses.
const addressInterval = 100 * time.Millisecond

// AddressedExporter adds service addresses to an exporter that needs no gate, because it consults
// the guard on every request. An export whose address cannot be added is still served at the node's
// own address, and Err reports why.
type AddressedExporter struct {
	drivers.Exporter
	Addresses *Addresses
	Guard     drivers.Guard
	Lease     Lease
	// Unsupported is why this node cannot serve any service address, or nil.
	Unsupported error
	Logger      *slog.Logger

	mu      sync.Mutex
	exports map[drivers.ExportID]*addressedExport
	wake    chan struct{}
}

type addressedExport struct {
	address netip.Prefix
	epoch   uint64
	renewAt time.Time // used only by Run
	err     error     // result of the last renewal
}

// Export implements drivers.Exporter.
func (a *AddressedExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	locations, err := a.Exporter.Export(ctx, spec)
	if err == nil {
		a.Addresses.probeIfNew(ctx, spec)
		a.setAddress(ctx, spec.ID, spec.Address, spec.Epoch)
	}
	return locations, err
}

// Unexport implements drivers.Exporter. It removes the address first, so that no client reconnects
// to this node.
func (a *AddressedExporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	a.Addresses.exported.Delete(id)
	a.setAddress(ctx, id, netip.Prefix{}, 0)
	return a.Exporter.Unexport(ctx, id)
}

func (a *AddressedExporter) setAddress(ctx context.Context, id drivers.ExportID, address netip.Prefix, epoch uint64) {
	wake := a.wakeChannel()
	a.mu.Lock()
	old := a.exports[id]
	if !address.IsValid() {
		delete(a.exports, id)
	} else if old == nil || old.address != address || old.epoch != epoch {
		a.exports[id] = &addressedExport{address: address, epoch: epoch}
	}
	a.mu.Unlock()
	select {
	case wake <- struct{}{}:
	default:
	}
	// Another local replica of the volume may have taken the address over.
	if old != nil && a.Unsupported == nil && !a.Has(old.address.Addr()) {
		if err := a.Addresses.Drop(ctx, old.address); err != nil {
			a.Logger.Warn("service address could not be removed; it expires within seconds", "address", old.address, "error", err)
		}
	}
}

func (a *AddressedExporter) wakeChannel() chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.wake == nil {
		a.wake, a.exports = make(chan struct{}, 1), make(map[drivers.ExportID]*addressedExport)
	}
	return a.wake
}

// Has reports whether an export has the service address.
func (a *AddressedExporter) Has(address netip.Addr) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, x := range a.exports {
		if x.address.Addr() == address {
			return true
		}
	}
	return false
}

// Err returns why service addresses are missing, or nil.
func (a *AddressedExporter) Err() (err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, x := range slices.SortedFunc(maps.Values(a.exports), func(x, y *addressedExport) int { return x.address.Addr().Compare(y.address.Addr()) }) {
		err = errors.Join(err, x.err)
	}
	return err
}

// Run renews the addresses until ctx is done. Each expires about when the lease does.
func (a *AddressedExporter) Run(ctx context.Context) {
	for wake := a.wakeChannel(); ; {
		a.mu.Lock()
		exports := maps.Clone(a.exports)
		a.mu.Unlock()
		var tick <-chan time.Time
		for id, x := range exports {
			a.renewIfDue(ctx, id, x)
		}
		if len(exports) > 0 {
			tick = time.After(addressInterval)
		}
		select {
		case <-tick:
		case <-wake:
		case <-ctx.Done():
			return
		}
	}
}

func (a *AddressedExporter) renewIfDue(ctx context.Context, id drivers.ExportID, x *addressedExport) {
	life := a.Lease()
	if time.Now().Before(x.renewAt) || life <= 0 || a.Guard.Check(id.Replica, x.epoch) != nil {
		return
	}
	x.renewAt = time.Now().Add(life / 3)
	var err error
	if a.Unsupported != nil {
		err = fmt.Errorf("service address %s: %w", x.address, a.Unsupported)
	} else {
		err = a.Addresses.AddOrRenew(ctx, x.address, life, func() bool { return a.Has(x.address.Addr()) })
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil && x.err == nil && ctx.Err() == nil {
		a.Logger.Warn("cannot add or renew a service address", "address", x.address, "error", err)
	}
	x.err = err
}
