package fence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// withheldText is part of a stored message that other nodes read, so it must not change.
	withheldText = ", so it is not added"
	// reportRetention covers a promotion, during which the previous node withdraws its report.
	reportRetention = time.Minute
	// inspectTimeout lets the probes of a thousand new addresses wait for the rate of ARP packets.
	inspectTimeout = 5 * time.Minute
)

// IsWithheld reports whether the message of an error of Inspect says that the address is withheld.
func IsWithheld(message string) bool { return strings.Contains(message, withheldText) }

// IsWithholding reports whether this node does not add an address, because another machine has it.
func (a *Addresses) IsWithholding(address netip.Addr) bool {
	_, isWithheld := a.withheld.Load(address)
	return isWithheld
}

// RememberWithheld records which addresses are withheld in the cluster, so that this node probes them
// if it takes over. Call it every few seconds.
func (a *Addresses) RememberWithheld() {
	if a.ListWithheld == nil {
		return
	}
	for _, address := range a.ListWithheld() {
		a.reportedAt.Store(address, time.Now())
	}
	for address, at := range a.reportedAt.Range {
		if time.Since(at.(time.Time)) >= reportRetention {
			a.reportedAt.CompareAndDelete(address, at)
		}
	}
}

func (a *Addresses) wasWithheld(address netip.Addr) bool {
	a.RememberWithheld()
	_, isReported := a.reportedAt.Load(address)
	return isReported
}

// probeIfNew withholds an export's address if another machine has it. It probes only an address that no
// node can have had: a failover or restart must not wait, and the previous node may still respond. It
// returns an error if ctx ends while the probe waits for its turn.
func (a *Addresses) probeIfNew(ctx context.Context, spec drivers.ExportSpec) error {
	if a == nil || a.FindOwner == nil {
		return nil
	}
	now := exportedAddress{spec.Address.Addr(), spec.Epoch}
	stored, _ := a.exported.Load(spec.ID)
	if before, _ := stored.(exportedAddress); a.needsProbe(before, now) {
		// After any other error the address is used, and Inspect reports why it cannot probe.
		switch _, err := a.Inspect(ctx, spec.Address); {
		case errors.Is(err, cairn.ErrInUse):
			a.withheld.Store(now.address, nil)
			a.Logger.Warn("service address is not added", "address", now.address, "error", err)
		case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
			return fmt.Errorf("service address %s: %w", now.address, err)
		}
	}
	a.exported.Store(spec.ID, now)
	return nil
}

func (a *Addresses) needsProbe(before, now exportedAddress) bool {
	if !now.address.IsValid() || before.address == now.address {
		return false
	}
	wasUsed := before.epoch != now.epoch && (now.epoch > 1 || a.WasPublished != nil && a.WasPublished(now.address))
	return !wasUsed || a.wasWithheld(now.address)
}

type exportedAddress struct {
	address netip.Addr
	epoch   uint64
}

// Exported returns the addresses of the exports, including those that could not be added.
func (a *Addresses) Exported() (all []netip.Addr) {
	for _, x := range a.exported.Range {
		if address := x.(exportedAddress).address; address.IsValid() {
			all = append(all, address)
		}
	}
	return all
}

// Inspect returns cairn.ErrInUse if another machine has a service address, and otherwise stops
// withholding it. own is this node's address in the same network, if it has one. FindOwner must be set.
func (a *Addresses) Inspect(ctx context.Context, address netip.Prefix) (own netip.Addr, err error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	links, err := a.listLinks(ctx)
	if err != nil {
		return own, err
	}
	p, own, err := a.place(links, address)
	if err != nil {
		return own, err
	}
	owner, err := a.findRival(ctx, p.iface, address.Addr(), own)
	switch {
	case err != nil:
		return own, fmt.Errorf("probe on %s: %w", p.iface, err)
	case owner != nil:
		consequence := ""
		if a.IsWithholding(address.Addr()) {
			consequence = withheldText
		}
		return own, fmt.Errorf("belongs to another machine, whose MAC address is %s%s: %w", owner, consequence, cairn.ErrInUse)
	}
	a.withheld.Delete(address.Addr())
	return own, nil
}

// findRival returns the MAC address of another machine that has an address, or nil. A machine that also
// claims the node's own address is a proxy, which responds to every probe.
func (a *Addresses) findRival(ctx context.Context, iface string, address, own netip.Addr) (net.HardwareAddr, error) {
	owner, err := a.FindOwner(ctx, iface, address)
	if owner == nil || !own.IsValid() {
		return owner, err
	}
	if proxy, err := a.FindOwner(ctx, iface, own); err == nil && bytes.Equal(proxy, owner) {
		return nil, nil
	}
	return owner, nil
}
