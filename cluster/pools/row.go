package pools

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/fsm"
)

// supportedProtocols returns the sorted protocols over which the node can export the pool's
// replicas, and an explanation for each unsupported protocol.
func supportedProtocols(exporters map[cairn.Protocol]drivers.Exporter, info drivers.Info) (protocols []cairn.Protocol, notes []string) {
	// Offer no protocols for a read-only pool, so that placement and promotion skip it.
	if info.ReadOnly {
		return nil, nil
	}
	for _, protocol := range slices.Sorted(maps.Keys(exporters)) {
		if info.Layout == drivers.LayoutDevice && protocol.Traits().Format != cairn.FormatBlock {
			notes = append(notes, fmt.Sprintf("serves nothing over %s: the driver has only volumes", protocol))
			continue
		}
		if checker, ok := exporters[protocol].(drivers.PoolChecker); ok {
			if err := checker.CheckPool(info); err != nil {
				notes = append(notes, fmt.Sprintf("serves nothing over %s: %v", protocol, err))
				continue
			}
		}
		protocols = append(protocols, protocol)
	}
	return protocols, notes
}

// DescribeMissing returns the record to store in the replicated state for a pool whose disk is
// missing. It copies the previous record, old, which may be nil, and adds a fault with the reason.
func (p *Pool) DescribeMissing(nodeName string, old *cairn.Pool, why error) cairn.Pool {
	advice := fmt.Sprintf("the pool is used again when its disk is back; if the disk is lost, an administrator can run: cairn pool replace %s/%s", nodeName, p.Config.Name)
	if cause, ok := errors.AsType[repairableError](p.storage.Load().lastError()); ok {
		advice = cause.Advice()
	}
	message := strings.TrimSuffix(why.Error(), ": "+cairn.ErrUnavailable.Error()) + "; " + advice
	return p.DescribeFaulty(old, cairn.Fault{Code: cairn.FaultPool, Message: message})
}

// repairableError is a driver's error for storage that still has data, and must not be replaced.
type repairableError interface {
	error
	Advice() string
}

// DescribeFaulty returns the previous record, which may be nil, with the fault. It does not query
// the driver.
func (p *Pool) DescribeFaulty(old *cairn.Pool, fault cairn.Fault) cairn.Pool {
	node, name := p.ID.Split()
	row := cairn.Pool{ID: p.ID, Node: node, Name: name, Driver: p.Config.Driver}
	if old != nil {
		row = *old
	}
	row.Fault = fault
	return row
}

// Describe queries the driver, and returns the pool's record for the replicated state.
func (p *Pool) Describe(ctx context.Context, exporters map[cairn.Protocol]drivers.Exporter, gates map[cairn.Protocol]*fence.FencedExporter) (cairn.Pool, error) {
	driver := p.Driver()
	info, err := driver.Info(ctx)
	if err != nil {
		return cairn.Pool{}, fmt.Errorf("pool %q: %w", p.Config.Name, err)
	}
	p.total.Store(&info.Total)
	node, name := p.ID.Split()
	protocols, notes := supportedProtocols(exporters, info)
	info.Notes = append(info.Notes, notes...)
	capabilities := slices.DeleteFunc(drivers.CapabilitiesOf(driver), func(c cairn.Capability) bool { return slices.Contains(info.Lacks, c) })
	for capability, has := range map[cairn.Capability]bool{
		cairn.CapLiveSnapshot: info.AtomicSnapshots, cairn.CapLinkedClone: info.LinkedClones, cairn.CapThick: info.Thick,
	} {
		if has {
			capabilities = append(capabilities, capability)
		}
	}
	slices.Sort(capabilities)
	gated, fit := 0, 0
	for _, protocol := range protocols {
		if gate := gates[protocol]; gate == nil {
			continue
		} else if unfit := gate.SupportError(); unfit != nil {
			info.Notes = append(info.Notes, fmt.Sprintf("no automatic failover over %s: %v", protocol, unfit))
		} else {
			fit++
		}
		gated++
	}
	if gated > 0 && fit == gated {
		capabilities = append(capabilities, cairn.CapFence)
		slices.Sort(capabilities)
	}
	return cairn.Pool{
		ID: p.ID, Node: node, Name: name, Driver: p.Config.Driver,
		Capabilities: capabilities,
		Protocols:    protocols,
		Total:        info.Total,
		Notes:        fsm.LimitPoolNotes(info.Notes),
	}, nil
}
