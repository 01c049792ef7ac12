package fence

import (
	"context"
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
	users   map[netip.Addr]int // the number of exports with each address
	wake    chan struct{}
	renewAt time.Time // used only by Run
}

type addressedExport struct {
	replica   cairn.ReplicaID
	address   netip.Prefix
	epoch     uint64
	isRenewed bool  // at the last attempt; used only by Run
	err       error // result of the last renewal
}

// Export implements drivers.Exporter.
func (a *AddressedExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	locations, err := a.Exporter.Export(ctx, spec)
	if err == nil {
		err = a.Addresses.probeIfNew(ctx, spec)
	}
	if err == nil {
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
	if old != nil {
		if a.users[old.address.Addr()]--; a.users[old.address.Addr()] == 0 {
			delete(a.users, old.address.Addr())
		}
	}
	if !address.IsValid() {
		delete(a.exports, id)
	} else if a.users[address.Addr()]++; old == nil || old.address != address || old.epoch != epoch {
		a.exports[id] = &addressedExport{replica: id.Replica, address: address, epoch: epoch}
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
		a.wake, a.exports, a.users = make(chan struct{}, 1), make(map[drivers.ExportID]*addressedExport), make(map[netip.Addr]int)
	}
	return a.wake
}

// Has reports whether an export has the service address.
func (a *AddressedExporter) Has(address netip.Addr) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.users[address] > 0
}

// Err returns why service addresses are missing, or nil. It names the first of them.
func (a *AddressedExporter) Err() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	failed := slices.DeleteFunc(slices.Collect(maps.Values(a.exports)), func(x *addressedExport) bool { return x.err == nil })
	if len(failed) == 0 {
		return nil
	}
	err := slices.MinFunc(failed, func(x, y *addressedExport) int { return x.address.Compare(y.address) }).err
	if len(failed) > 1 {
		return fmt.Errorf("%d service addresses fail, such as: %w", len(failed), err)
	}
	return err
}

// Run renews the addresses until ctx is done. Each expires about when the lease does.
func (a *AddressedExporter) Run(ctx context.Context) {
	for wake := a.wakeChannel(); ; {
		a.mu.Lock()
		hasExports := len(a.exports) > 0
		a.mu.Unlock()
		var tick <-chan time.Time
		if hasExports {
			a.renewDue(ctx)
			a.Addresses.announceDue()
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

// renewDue renews all addresses together after half of the lease, and adds new ones immediately.
func (a *AddressedExporter) renewDue(ctx context.Context) {
	now, life := time.Now(), a.Lease()
	if life <= 0 {
		a.Addresses.allowExpiry(anyAddress)
		a.renewAt = now
		return
	}
	isRound := !now.Before(a.renewAt)
	if isRound {
		a.renewAt = now.Add(life / 2)
	}
	var due []*addressedExport
	rejected := make(map[netip.Prefix]bool)
	for _, d := range a.listDue(isRound) {
		if d.isRenewed = a.Guard.Check(d.replica, d.epoch) == nil; d.isRenewed {
			due = append(due, d)
		} else {
			rejected[d.address] = true
		}
	}
	if len(rejected) > 0 {
		a.Addresses.allowExpiry(func(address netip.Prefix) bool { return rejected[address] })
	}
	if len(due) > 0 {
		a.renew(ctx, due, now.Add(life))
	}
}

func (a *AddressedExporter) listDue(isRound bool) (due []*addressedExport) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, x := range a.exports {
		if isRound || !x.isRenewed {
			due = append(due, x)
		}
	}
	return due
}

func (a *AddressedExporter) renew(ctx context.Context, due []*addressedExport, until time.Time) {
	var failures map[netip.Prefix]error
	if a.Unsupported == nil {
		failures = a.Addresses.renew(ctx, until, func() map[netip.Prefix]bool {
			wanted := make(map[netip.Prefix]bool, len(due))
			for _, x := range due {
				if a.Has(x.address.Addr()) {
					wanted[x.address] = true
				}
			}
			return wanted
		})
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, x := range due {
		err := failures[x.address]
		if a.Unsupported != nil {
			err = fmt.Errorf("service address %s: %w", x.address, a.Unsupported)
		}
		if err != nil && x.err == nil && ctx.Err() == nil {
			a.Logger.Warn("cannot add or renew a service address", "address", x.address, "error", err)
		}
		x.err = err
	}
}
