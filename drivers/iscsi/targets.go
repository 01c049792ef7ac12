package iscsi

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
)

func matchAll(TargetConfig) bool { return true }

// revokeAccess closes the sessions of hosts that have no rule any more. If the epoch or the disk
// has changed, it closes all sessions.
func (x *export) revokeAccess(ctx context.Context, server Server, spec drivers.ExportSpec, targets []Target) error {
	for i := len(x.targets) - 1; i >= 0; i-- {
		cfg := x.targets[i]
		var remaining []Host
		if at := slices.IndexFunc(targets, func(t Target) bool { return t.Name == cfg.Name }); at >= 0 && (cfg.IsMirrored || cfg.Root == spec.Root) && cfg.Epoch == spec.Epoch {
			remaining = slices.DeleteFunc(slices.Clone(cfg.Hosts), func(h Host) bool { return !slices.Contains(targets[at].Hosts, h) })
		}
		switch {
		case len(remaining) == 0:
			if err := x.removeTargets(ctx, server, func(d TargetConfig) bool { return d.Name == cfg.Name }); err != nil {
				return err
			}
		case len(remaining) < len(cfg.Hosts):
			// Open would wait for requests that may never complete.
			if pauser, ok := server.(Pauser); ok && cfg.IsMirrored {
				if err := x.stopTarget(ctx, server, pauser.Pause, cfg.Name); err != nil {
					return err
				}
			}
			cfg.Hosts = remaining
			if err := x.openTarget(ctx, server, cfg); err != nil {
				return err
			}
			x.targets[i] = cfg
		}
	}
	return nil
}

func (x *export) removeTargets(ctx context.Context, server Server, match func(TargetConfig) bool) error {
	for _, cfg := range slices.Clone(x.targets) {
		if !match(cfg) {
			continue
		}
		if err := x.shutTarget(ctx, server, cfg); err != nil {
			return err
		}
		x.targets = slices.DeleteFunc(x.targets, func(d TargetConfig) bool { return d.Name == cfg.Name })
	}
	return x.closeUnusedDevice()
}

func (x *export) openTargets(ctx context.Context, server Server, wanted []TargetConfig) error {
	defer x.liftLimit()()
	for _, cfg := range wanted {
		x.targets = append(slices.DeleteFunc(x.targets, func(d TargetConfig) bool { return d.Name == cfg.Name }), cfg)
		if err := x.openTarget(ctx, server, cfg); err != nil {
			return err
		}
	}
	x.isDisconnected.Store(false)
	return nil
}
