package ganesha

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/record"
)

// errRejected means that Ganesha read its configuration but does not serve one of the exports.
// errUnparsable means that it cannot parse the file; it keeps the previous configuration, but could
// not restart.
var (
	errRejected   = errors.New("ganesha has refused the export")
	errUnparsable = errors.New("ganesha cannot read its configuration")
)

// rejection records export settings that a Ganesha process rejected.
type rejection struct {
	pid     int // ID of the Ganesha process
	clients string
	squash  cairn.Squash
	err     error
}

func (r rejection) appliesTo(spec drivers.ExportSpec, process int) bool {
	clients, err := renderClientBlocks(spec.Rules, record.ReadOnly(spec))
	return err == nil && r.err != nil && r.pid == process && r.clients == clients && r.squash == spec.Squash
}

// restorePreviousRules reapplies an export's previous rules after Ganesha has rejected the new
// ones. It omits the rules that the new spec no longer grants. It returns the reason for the
// rejection, which wraps cairn.ErrNotSupported because the rules are at fault, not the server.
func (e *Exporter) restorePreviousRules(ctx context.Context, before, spec drivers.ExportSpec, cause error) error {
	kept := spec
	kept.Squash = before.Squash
	kept.Rules = slices.DeleteFunc(slices.Clone(before.Rules), func(old cairn.AccessRule) bool {
		return !slices.ContainsFunc(spec.Rules, func(now cairn.AccessRule) bool {
			return now.ID == old.ID && now.Who == old.Who && now.Level == old.Level && !now.State.Denied()
		})
	})
	kind := errRejected
	if errors.Is(cause, errUnparsable) {
		kind = errUnparsable
	}
	refused := rejection{pid: e.server.pid(), squash: spec.Squash, err: fmt.Errorf("%w: %s: %w", kind, e.server.recentErrors(), cairn.ErrNotSupported)}
	var err error
	if refused.clients, err = renderClientBlocks(spec.Rules, record.ReadOnly(spec)); err != nil {
		return err
	}
	if err := e.replaceExport(ctx, kept); err != nil {
		return fmt.Errorf("%w; the previous rules are not in force either: %w", refused.err, err)
	}
	e.rejected[spec.ID] = refused
	return refused.err
}
