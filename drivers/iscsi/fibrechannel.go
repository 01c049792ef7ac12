package iscsi

import (
	"fmt"
	"net/netip"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// FibreChannel is the Fabric of a node with these port names. All volumes share the ports, so a
// Target only stands for a volume's disk. It has a Host for each port of an attachment.
type FibreChannel struct{ Ports []string }

// Targets implements Fabric.
func (FibreChannel) Targets(spec drivers.ExportSpec, _ Secrets) ([]Target, error) {
	if err := validateSpec(spec); err != nil {
		return nil, err
	}
	target := Target{Name: diskID(spec)}
	for _, rule := range spec.Rules {
		if rule.State.Denied() {
			continue
		}
		ports, err := cairn.ParsePortNames(rule.Initiator)
		if err != nil {
			return nil, fmt.Errorf("access rule %s: %w", rule.ID, err)
		}
		if rule.LUN == 0 {
			return nil, fmt.Errorf("access rule %s: has no LUN: %w", rule.ID, cairn.ErrInvalid)
		}
		for _, port := range ports {
			target.Hosts = append(target.Hosts, Host{Initiator: port, LUN: rule.LUN, ReadOnly: rule.Level != cairn.AccessRW || isReadOnly(spec)})
		}
	}
	if len(target.Hosts) == 0 {
		return nil, nil
	}
	return []Target{target}, nil
}

// Locations implements Fabric. The URLs lack the LUN, which each attachment has for itself.
func (f FibreChannel) Locations(spec drivers.ExportSpec, _ []netip.AddrPort) (locations []cairn.ExportLocation) {
	for i, port := range f.Ports {
		locations = append(locations, cairn.ExportLocation{URL: "fc://" + port, Preferred: i == 0 && !isReadOnly(spec), ReadOnly: isReadOnly(spec)})
	}
	return locations
}

// Adopt records a target that an earlier process has left open. Exports lists its volume without
// rules, so the caller exports or unexports it. Call Adopt before any other method.
func (e *Exporter) Adopt(cfg TargetConfig) {
	spec := drivers.ExportSpec{ID: drivers.ExportID{Replica: cfg.Replica}, Share: cairn.ShareID(cfg.Disk.Serial), Root: cfg.Root, Epoch: cfg.Epoch}
	e.served[spec.ID] = &export{spec: spec, targets: []TargetConfig{cfg}}
}
