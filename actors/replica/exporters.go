package replica

import (
	"context"
	"fmt"
	"maps"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// SetExporter adds the exporter of a protocol, or replaces a retired one. The caller must then wake
// the replicas. SetExporter must not be called concurrently.
func (a *Actor) SetExporter(protocol cairn.Protocol, exporter drivers.Exporter) {
	table := &exportTable{exporter: exporter, unwrapped: exporter, now: a.cfg.Now, maxAge: a.cfg.Recheck}
	if a.cfg.Mounter != nil && protocol.VolumeCapability() != "" {
		table.exporter = a.cfg.Mounter.Wrap(protocol, exporter)
	}
	tables := maps.Clone(a.exportTables())
	tables[protocol] = table
	a.tables.Store(&tables)
}

// RetireExporter keeps the actor from creating exports of the protocol, so that the caller can close
// its exporter. It returns cairn.ErrInUse, and changes nothing, if that has or is getting an export.
func (a *Actor) RetireExporter(ctx context.Context, protocol cairn.Protocol) error {
	table := a.exportTables()[protocol]
	if table == nil || table.isRetired.Load() {
		return nil
	}
	if !table.exporting.TryLock() {
		return fmt.Errorf("an export is being created: %w", cairn.ErrInUse)
	}
	defer table.exporting.Unlock()
	switch exports, err := table.exporter.Exports(ctx); {
	case err != nil:
		return fmt.Errorf("exports: %w", err)
	case len(exports) > 0:
		return fmt.Errorf("%d exports are served: %w", len(exports), cairn.ErrInUse)
	}
	table.isRetired.Store(true)
	return nil
}

// exportTables returns the table of each protocol that this process has served. No entry is removed.
func (a *Actor) exportTables() map[cairn.Protocol]*exportTable { return *a.tables.Load() }

// exporter returns the exporter of a protocol, or nil if this node does not serve it.
func (a *Actor) exporter(protocol cairn.Protocol) drivers.Exporter {
	if table := a.exportTables()[protocol]; table != nil && !table.isRetired.Load() {
		return table.unwrapped
	}
	return nil
}
