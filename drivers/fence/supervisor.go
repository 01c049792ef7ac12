package fence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// FencedExporter wraps an exporter. It serves the exports that need fencing behind a gate, which is
// a packet filter that blocks clients unless it is renewed. It renews the gate and the service
// addresses. The gate has three states:
//
//   - absent: no export needs fencing and there is no table, so other shares do not depend on the
//     lease.
//   - closed: another node may have taken over one of the exports, so all clients are blocked.
//   - open: all exports were verified, under a lease, to belong to this node, and the gate has not
//     closed since.
//
// Only the change from closed to open needs verification. While the gate is open the lease has not
// expired, so no export can have been taken over.
type FencedExporter struct {
	config    Config
	supported chan struct{} // closed once this machine can create the packet filter gate
	// hasNewAddress brings the next renewal forward, because clients wait for the address.
	hasNewAddress atomic.Bool

	// gateMu serializes changes to the packet filter and guards the following four fields.
	gateMu     sync.Mutex
	state      state
	renewAt    time.Time
	checkAt    time.Time // time of the next check of the nftables table
	lastLogged string    // the error that was logged last

	mu         sync.Mutex
	supportErr error // why this machine cannot create the packet filter gate, as of the last check
	lastErr    error // result of the last reconcileGate
	// reconciledAt is when reconcileGate last ended, and blockedAt when clients were last blocked.
	reconciledAt, blockedAt time.Time
	pending                 map[drivers.ExportID]drivers.ExportSpec
	// fenced holds the exports that need fencing and that clients may be able to reach. The values
	// are their service addresses.
	fenced map[drivers.ExportID]netip.Prefix
	// withholdTables holds the names of the nftables tables that Withhold is using to pause
	// clients.
	withholdTables map[string]bool
}

type state int

const (
	absent state = iota
	closed
	open
)

var _ drivers.Exporter = (*FencedExporter)(nil)

const checkInterval = 5 * time.Second

// NewFencedExporter returns an exporter that takes over the exports of an earlier process. When it
// returns, the packet filter blocks the exports that need fencing. If this machine cannot filter
// packets, those exports have been removed instead.
func NewFencedExporter(ctx context.Context, config Config) (*FencedExporter, error) {
	if config.Every <= 0 {
		config.Every = 100 * time.Millisecond
	}
	k := &FencedExporter{
		config: config, supported: make(chan struct{}), pending: make(map[drivers.ExportID]drivers.ExportSpec), fenced: make(map[drivers.ExportID]netip.Prefix),
		withholdTables: make(map[string]bool),
	}
	if k.supportErr = config.Gate.Check(ctx); k.supportErr == nil {
		close(k.supported)
	}
	leftover, err := k.listFencedExports(ctx)
	if err != nil {
		return nil, fmt.Errorf("fence: %w", err)
	}
	for _, spec := range leftover {
		k.fenced[spec.ID] = spec.Address
	}
	switch {
	case k.supportErr == nil && len(leftover) > 0:
		k.state = closed
		err = config.Gate.Create(ctx, false)
	case k.supportErr == nil:
		err = config.Gate.Remove(ctx)
	default:
		for _, spec := range leftover {
			err = errors.Join(err, k.Unexport(ctx, spec.ID))
		}
	}
	if err != nil {
		return nil, fmt.Errorf("fence: %w", err)
	}
	return k, nil
}

// SupportError returns why this node cannot fence exports, or nil if it can.
func (k *FencedExporter) SupportError() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.supportErr
}

// Supported returns a channel that is closed once this node can fence exports.
func (k *FencedExporter) Supported() <-chan struct{} { return k.supported }

// Run maintains the packet filter gate and the service addresses until ctx is done.
func (k *FencedExporter) Run(ctx context.Context) {
	ticker := time.NewTicker(k.config.Every)
	defer ticker.Stop()
	for {
		k.reconcileFilterAndAddresses(ctx)
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// reconcileFilterAndAddresses updates the packet filter gate, and renews the service addresses
// whenever it has opened or renewed the gate.
func (k *FencedExporter) reconcileFilterAndAddresses(ctx context.Context) {
	if k.SupportError() != nil {
		k.recheckFencingSupport(ctx)
		return
	}
	addresses := k.config.Addresses
	if k.config.Lease() <= 0 && addresses != nil {
		addresses.allowExpiry(anyAddress)
	}
	timeout := k.reconcileGate(ctx)
	if addresses == nil {
		return
	}
	if timeout > 0 {
		failures := addresses.renew(ctx, time.Now().Add(timeout), k.desiredAddresses)
		for address, err := range failures {
			k.config.Logger.Warn("cannot add or renew a service address", "address", address, "error", err, "addresses", len(failures))
			break // The others mostly have the same cause.
		}
	}
	addresses.announceDue()
}

// recheckFencingSupport periodically checks whether this machine can create the packet filter gate.
// nft may have failed or timed out only temporarily at startup.
func (k *FencedExporter) recheckFencingSupport(ctx context.Context) {
	k.gateMu.Lock()
	defer k.gateMu.Unlock()
	now := time.Now()
	if now.Before(k.checkAt) {
		return
	}
	k.checkAt = now.Add(checkInterval)
	err := k.config.Gate.Check(ctx)
	if err == nil {
		// Remove any nftables table of an earlier process, because no export needs fencing yet.
		err = k.config.Gate.Remove(ctx)
	}
	k.mu.Lock()
	k.supportErr = err
	k.mu.Unlock()
	if err == nil {
		k.config.Logger.Info("shares can fail over from this node, which can now have a gate", "protocol", k.config.Protocol)
		close(k.supported)
	}
}

// reconcileGate opens, renews, closes or removes the packet filter gate as needed. It returns the
// gate's new timeout, or 0 if it has neither opened nor renewed the gate.
func (k *FencedExporter) reconcileGate(ctx context.Context) time.Duration {
	k.gateMu.Lock()
	defer k.gateMu.Unlock()
	var timeout time.Duration
	var err error
	wasClosed := k.state == closed
	switch bypassErr := k.checkUnfilteredPorts(); {
	case k.state == absent:
	case k.hasNoFencedExports():
		err = k.removeGateIfUnused(ctx)
	case bypassErr != nil:
		err = k.removeFencedExports(ctx, bypassErr)
	case k.state == open && k.config.Lease() <= 0:
		err = k.closeGate(ctx)
	case k.state == open:
		timeout, err = k.renewGate(ctx)
	case k.config.Lease() > 0:
		timeout, err = k.reopenGate(ctx)
	}
	k.recordGateError(ctx, err)
	k.recordBlocking(wasClosed || k.state == closed || err != nil)
	if err != nil {
		return 0
	}
	return timeout
}

// recordGateError stores err for the Err method, and logs it unless it repeats the previous error.
func (k *FencedExporter) recordGateError(ctx context.Context, err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != "" && text != k.lastLogged && ctx.Err() == nil {
		k.config.Logger.Warn("cannot maintain the gate; clients are blocked or soon will be", "protocol", k.config.Protocol, "error", err)
	}
	k.lastLogged = text
	k.mu.Lock()
	defer k.mu.Unlock()
	k.lastErr = err
}

// Err returns why the last attempt to open, renew or close the packet filter gate failed, or nil.
func (k *FencedExporter) Err() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.lastErr
}

// closeGate blocks client traffic and removes the service addresses after the lease has expired.
// The kernel's own timeout has already blocked the traffic, or is about to.
func (k *FencedExporter) closeGate(ctx context.Context) error {
	if err := k.config.Gate.Shut(ctx); err != nil && !errors.Is(err, errGateLost) {
		return err
	}
	k.state = closed
	k.config.Logger.Warn("gate is closed: this node holds no lease", "exports", k.countFencedExports())
	if err := k.config.Addresses.dropAll(ctx, k.desiredAddresses()); err != nil {
		k.config.Logger.Warn("service addresses could not be removed; they expire within seconds", "error", err)
	}
	return nil
}

func (k *FencedExporter) countFencedExports() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.fenced)
}

// checkUnfilteredPorts returns an error if the server has started to listen on a port that the
// packet filter does not cover.
func (k *FencedExporter) checkUnfilteredPorts() error {
	if k.state == absent {
		return nil
	}
	if err := k.config.Gate.CheckPorts(); errors.Is(err, cairn.ErrNotSupported) {
		return err
	}
	return nil
}

// removeFencedExports closes the packet filter gate and removes the exports that need fencing. It
// is called while the server listens on an unfiltered port, until no such export is left.
func (k *FencedExporter) removeFencedExports(ctx context.Context, cause error) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := k.config.Gate.Shut(ctx); err != nil && !errors.Is(err, errGateLost) {
		return errors.Join(cause, err)
	}
	k.state = closed
	specs, err := k.listFencedExports(ctx)
	for _, spec := range specs {
		err = errors.Join(err, k.Unexport(ctx, spec.ID))
	}
	return errors.Join(fmt.Errorf("gate: shares that must be fenced are no longer served: %w", cause), err)
}

// renewGate extends the timeout of the open packet filter gate when a renewal is due. The gate may
// turn out to be closed, because the renewal was late or the nftables table was modified. renewGate
// then records the closed state, so that reopenGate runs next.
func (k *FencedExporter) renewGate(ctx context.Context) (time.Duration, error) {
	now := time.Now()
	if !k.hasNewAddress.Swap(false) && now.Before(k.renewAt) {
		return 0, nil
	}
	timeout, err := k.config.Gate.Renew(ctx, k.config.Lease)
	if errors.Is(err, errGateLost) {
		k.state = closed
	}
	timeout, err = k.scheduleGateRenewal(timeout, err)
	// The check comes second, because the gate has the most time left now.
	return timeout, cmp.Or(k.checkGateIntegrity(ctx, now), err)
}

// checkGateIntegrity periodically verifies that the gate's nftables table is unchanged and that the
// exporter's own server listens behind it.
func (k *FencedExporter) checkGateIntegrity(ctx context.Context, now time.Time) error {
	if !now.After(k.checkAt) {
		return nil
	}
	k.checkAt = now.Add(checkInterval)
	if intact, err := k.config.Gate.IsIntact(ctx); err != nil {
		return err
	} else if !intact {
		k.state = closed
		return fmt.Errorf("table inet %s of the packet filter was changed or removed; Cairn creates it again: %w", k.config.Gate.Table, cairn.ErrUnavailable)
	}
	if err := k.checkPortOwner(); err != nil {
		k.state = closed
		return errors.Join(fmt.Errorf("gate: %w", err), k.config.Gate.Shut(ctx))
	}
	return nil
}

// checkPortOwner returns an error if a process other than the exporter's server listens on the
// filtered port.
func (k *FencedExporter) checkPortOwner() error {
	if k.config.Foreign == nil {
		return nil
	}
	return k.config.Foreign()
}

// scheduleGateRenewal schedules the next renewal of the packet filter after a third of its timeout,
// unless err is set. It returns the timeout or the error.
func (k *FencedExporter) scheduleGateRenewal(timeout time.Duration, err error) (time.Duration, error) {
	if err != nil {
		return 0, err
	}
	k.renewAt = time.Now().Add(timeout / 3)
	return timeout, nil
}

// reopenGate lets client traffic through the packet filter again if this node may still serve all
// fenced exports.
func (k *FencedExporter) reopenGate(ctx context.Context) (time.Duration, error) {
	if intact, err := k.config.Gate.IsIntact(ctx); err != nil {
		return 0, err
	} else if !intact {
		if err := k.config.Gate.Create(ctx, false); err != nil {
			return 0, err
		}
	}
	timeout, err := k.scheduleGateRenewal(k.config.Gate.Open(ctx, k.config.Lease, k.verifyMayServeExports))
	if err != nil {
		return 0, err
	}
	k.state, k.checkAt = open, time.Now().Add(checkInterval)
	k.config.Logger.Info("gate is open", "exports", k.countFencedExports())
	return timeout, nil
}

// verifyMayServeExports returns nil if the packet filter covers the server's ports and this node
// may serve every export that needs fencing. Gate.Open limits how long that result is valid.
func (k *FencedExporter) verifyMayServeExports(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := errors.Join(k.config.Gate.CheckPorts(), k.checkPortOwner()); err != nil {
		return fmt.Errorf("gate: %w", err)
	}
	if err := k.config.Settle(ctx); err != nil {
		return fmt.Errorf("gate: cannot catch up with the cluster's state: %w", err)
	}
	specs, err := k.listFencedExports(ctx)
	if err != nil {
		return fmt.Errorf("gate: cannot list the exports: %w", err)
	}
	for _, spec := range specs {
		if err := k.config.Guard.Check(spec.ID.Replica, spec.Epoch); err != nil {
			return fmt.Errorf("gate: share %s is still served here: %w", spec.Share, err)
		}
	}
	return nil
}

// ensureGate creates the packet filter gate for the first export that needs it. The gate starts
// open, so that clients of other shares are not interrupted.
func (k *FencedExporter) ensureGate(ctx context.Context) error {
	k.gateMu.Lock()
	defer k.gateMu.Unlock()
	if k.state != absent {
		return k.checkUnfilteredPorts()
	}
	if err := k.config.Gate.Create(ctx, true); err != nil {
		return err
	}
	_, err := k.scheduleGateRenewal(k.config.Gate.Open(ctx, k.config.Lease, k.verifyMayServeExports))
	if err != nil {
		return errors.Join(err, k.config.Gate.Remove(ctx))
	}
	k.state, k.checkAt = open, time.Now().Add(checkInterval)
	return nil
}

// removeGateIfUnused removes the packet filter gate once no export needs it.
func (k *FencedExporter) removeGateIfUnused(ctx context.Context) error {
	specs, err := k.listFencedExports(ctx)
	if err != nil {
		return err
	}
	if len(specs) > 0 {
		k.mu.Lock()
		defer k.mu.Unlock()
		for _, spec := range specs {
			if _, known := k.fenced[spec.ID]; !known {
				k.fenced[spec.ID] = spec.Address
			}
		}
		return nil
	}
	if err := k.config.Gate.Remove(ctx); err != nil {
		return err
	}
	k.state = absent
	return nil
}
