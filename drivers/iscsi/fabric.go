package iscsi

import (
	"net/netip"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Fabric defines how a volume appears on one transport of SCSI. Its methods have the contracts of
// the functions with the same names.
type Fabric interface {
	Targets(spec drivers.ExportSpec, secrets Secrets) ([]Target, error)
	Locations(spec drivers.ExportSpec, portals []netip.AddrPort) []cairn.ExportLocation
}

type tcp struct{}

func (tcp) Targets(spec drivers.ExportSpec, secrets Secrets) ([]Target, error) {
	return Targets(spec, secrets)
}

func (tcp) Locations(spec drivers.ExportSpec, portals []netip.AddrPort) []cairn.ExportLocation {
	return Locations(spec, portals)
}

// ISERPrefix replaces Prefix in the names of iSER's targets. The servers of both protocols share
// one kernel, and each removes the targets with its own prefix when it starts.
const ISERPrefix = "iqn.2026-12.io.github.cairn-storage.iser:"

// ISER is the Fabric of iSCSI over RDMA.
type ISER struct{}

func withISERPrefix(text string) string { return strings.Replace(text, Prefix, ISERPrefix, 1) }

// Targets implements Fabric.
func (ISER) Targets(spec drivers.ExportSpec, secrets Secrets) ([]Target, error) {
	targets, err := Targets(spec, secrets)
	for i := range targets {
		targets[i].Name = withISERPrefix(targets[i].Name)
	}
	return targets, err
}

// Locations implements Fabric. The URLs have libiscsi's scheme for iSER.
func (ISER) Locations(spec drivers.ExportSpec, portals []netip.AddrPort) []cairn.ExportLocation {
	locations := Locations(spec, portals)
	for i := range locations {
		locations[i].URL = "iser" + strings.TrimPrefix(withISERPrefix(locations[i].URL), "iscsi")
	}
	return locations
}

// TargetsOf returns the names of all targets that a volume can have.
func (ISER) TargetsOf(volume cairn.ShareID) []string {
	names := TargetsOf(volume)
	for i := range names {
		names[i] = withISERPrefix(names[i])
	}
	return names
}
