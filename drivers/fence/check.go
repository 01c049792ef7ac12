package fence

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// CheckServer returns why clients could not use the exporter's server now: another program has its
// port, it has failed to start, or the gate stays closed because nft fails, the port's owner is
// unknown or an export cannot be withdrawn. A server that was never needed passes.
func (k *FencedExporter) CheckServer() error {
	if err := k.checkPortOwner(); errors.Is(err, cairn.ErrInUse) {
		return err
	}
	var failure error
	if server, ok := k.config.Exporter.(interface{ ServerError() error }); ok {
		failure = server.ServerError()
	}
	// Other errors of the gate are mostly late renewals, which load alone can cause.
	if err := k.Err(); failure == nil && (errors.Is(err, cairn.ErrStale) || errors.Is(err, errUnknownListener) || errors.As(err, new(nftError))) && !errors.Is(err, errGateLost) {
		return err
	}
	return failure
}

// CheckReplies returns an error while the exporter's server runs but does not reply.
func (k *FencedExporter) CheckReplies(context.Context) error {
	if server, ok := k.config.Exporter.(interface{ ReplyError() error }); ok {
		return server.ReplyError()
	}
	return nil
}

// MayHaveBlockedSince reports whether the gate or a pause may have dropped packets since the time.
func (k *FencedExporter) MayHaveBlockedSince(since time.Time) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	// While a renewal hangs, the gate closes unnoticed.
	isStalled := k.supportErr == nil && since.Sub(k.reconciledAt) > 2*k.config.Every
	return isStalled || len(k.withholdTables) > 0 || !k.blockedAt.Before(since)
}

func (k *FencedExporter) recordBlocking(isBlocking bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.reconciledAt = time.Now(); isBlocking {
		k.blockedAt = k.reconciledAt
	}
}

// Addresses returns the manager of the exporter's service addresses.
func (k *FencedExporter) Addresses() *Addresses { return k.config.Addresses }

// CheckLinks returns, for each address, why clients could not reach it on this machine, or nil. An
// error means that the interfaces could not be listed, although the last renewal worked.
func (a *Addresses) CheckLinks(ctx context.Context, addresses []netip.Prefix) ([]error, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	links, err := a.listLinks(ctx)
	if err != nil && a.hasRenewalFailed.Load() {
		return slices.Repeat([]error{fmt.Errorf("service addresses cannot be renewed: %w", err)}, len(addresses)), nil
	} else if err != nil {
		return nil, err
	}
	problems := make([]error, len(addresses))
	for i, address := range addresses {
		// An address that is configured by hand says nothing about the others in its network.
		if err := a.checkLink(links, address); err != nil && !errors.Is(err, cairn.ErrExists) {
			problems[i] = fmt.Errorf("service addresses in %s: %w", address.Masked(), err)
		}
	}
	return problems, nil
}

func (a *Addresses) checkLink(links []rawnet.Link, address netip.Prefix) error {
	p, _, err := a.place(links, address)
	if err != nil {
		return err
	}
	name := p.iface
	switch i := slices.IndexFunc(links, func(l rawnet.Link) bool { return l.Name == name }); {
	case i < 0:
		return fmt.Errorf("interface %s does not exist", name)
	case !links[i].IsUp:
		return fmt.Errorf("interface %s is down", name)
	case !links[i].HasCarrier:
		return fmt.Errorf("interface %s has no link", name)
	}
	return nil
}
