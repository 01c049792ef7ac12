package fence

import (
	"context"
	"net/netip"
	"time"
)

// Deprecated: Use [FencedExporter].
type Keeper = FencedExporter

// Deprecated: Use [NewFencedExporter].
func NewKeeper(ctx context.Context, config Config) (*FencedExporter, error) {
	return NewFencedExporter(ctx, config)
}

// Deprecated: Use [CheckPortOwner].
func Foreign(port uint16, own func() int) error { return CheckPortOwner(port, own) }

// Deprecated: Use [Addresses.AddOrRenew].
func (a *Addresses) Hold(ctx context.Context, address netip.Prefix, life time.Duration, wanted func() bool) error {
	return a.AddOrRenew(ctx, address, life, wanted)
}

// Deprecated: Use [Gate.Create].
func (g *Gate) Make(ctx context.Context, open bool) error { return g.Create(ctx, open) }

// Deprecated: Use [Gate.IsIntact].
func (g *Gate) Whole(ctx context.Context) (bool, error) { return g.IsIntact(ctx) }

// Deprecated: Use [FencedExporter.SupportError].
func (k *FencedExporter) Unfit() error { return k.SupportError() }

// Deprecated: Use [FencedExporter.Supported].
func (k *FencedExporter) Fit() <-chan struct{} { return k.Supported() }
