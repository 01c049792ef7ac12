// Package iscsi defines how a volume appears over iSCSI, independently of the target
// implementation: its names, LUN, portals and login credentials. All of these derive from the
// volume's ID and attachments. A host therefore sees the same disk after a restart, a migration, or
// a failover to a node with a different target implementation.
//
// The package does not implement the protocol. Exporter delegates that to a Server.
package iscsi

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Properties that all volumes share.
const (
	// Prefix is the start of every target name that Cairn creates.
	Prefix = "iqn.2026-12.io.github.cairn-storage:"
	// LUN is the disk's logical unit number in its target. tgt reserves LUN 0 for its controller.
	LUN = 1
	// Port is the standard iSCSI port.
	Port = 3260
	// Vendor, Product and Revision are the disk's SCSI INQUIRY data.
	Vendor, Product, Revision = "CAIRN", "VOLUME", "1"
)

// readOnlySuffix marks the name of the target for read-only hosts. They need a separate target
// because tgt has no per-host permissions.
const readOnlySuffix = ".ro"

// Target is one iSCSI target of a volume, with the hosts that may log in to it.
type Target struct {
	Name     string
	ReadOnly bool
	Hosts    []Host // in attachment order; never empty
}

// Host is an initiator that may log in. It must present both its name and its CHAP password.
type Host struct {
	Initiator string
	CHAP      cairn.CHAP
	// Over Fibre Channel, each host has its own LUN and level, and no password.
	LUN      uint32
	ReadOnly bool
}

// Secrets returns the secret of an attachment.
type Secrets func(cairn.RuleID) string

// Disk holds the identifiers by which hosts recognize a volume.
type Disk struct {
	Serial string
	// NAA is the disk's World Wide Name in 32 hexadecimal digits. It equals the value that LIO
	// derives from the serial number.
	NAA string
}

// DiskOf returns the disk identifiers of the volume or snapshot in spec.
func DiskOf(spec drivers.ExportSpec) Disk {
	serial := diskID(spec)
	const registered, digits = "6001405", 25
	number := strings.ReplaceAll(serial, "-", "") + strings.Repeat("0", digits)
	return Disk{Serial: serial, NAA: registered + number[:digits]}
}

func diskID(spec drivers.ExportSpec) string {
	if spec.ID.Snapshot != "" {
		return string(spec.ID.Snapshot)
	}
	return string(spec.Share)
}

func targetName(spec drivers.ExportSpec, readOnly bool) string {
	name := Prefix + diskID(spec)
	if readOnly {
		name += readOnlySuffix
	}
	return name
}

// TargetsOf returns the names of all targets that a volume can have.
func TargetsOf(volume cairn.ShareID) []string {
	spec := drivers.ExportSpec{Share: volume}
	return []string{targetName(spec, false), targetName(spec, true)}
}

// isReadOnly reports whether the export is read-only regardless of the access rules.
func isReadOnly(spec drivers.ExportSpec) bool { return spec.ReadOnly || spec.ID.Snapshot != "" }

// Targets returns the targets that spec requires: one for read-write hosts and one for read-only
// hosts, each only if it has hosts.
//
// It returns cairn.ErrInvalid or cairn.ErrNotSupported for a spec that cannot be served.
func Targets(spec drivers.ExportSpec, secrets Secrets) ([]Target, error) {
	if err := validateSpec(spec); err != nil {
		return nil, err
	}
	writers, readers := Target{Name: targetName(spec, false)}, Target{Name: targetName(spec, true), ReadOnly: true}
	for _, rule := range spec.Rules {
		if rule.State.Denied() {
			continue
		}
		host, err := hostFromRule(rule, secrets)
		if err != nil {
			return nil, err
		}
		if rule.Level == cairn.AccessRW && !isReadOnly(spec) {
			writers.Hosts = append(writers.Hosts, host)
		} else {
			readers.Hosts = append(readers.Hosts, host)
		}
	}
	var all []Target
	for _, target := range []Target{writers, readers} {
		if len(target.Hosts) > 0 {
			all = append(all, target)
		}
	}
	return all, nil
}

func validateSpec(spec drivers.ExportSpec) error {
	switch {
	case spec.ID.Replica == "" || spec.Share == "" && spec.ID.Snapshot == "":
		return fmt.Errorf("export spec has no replica or volume ID: %w", cairn.ErrInvalid)
	case spec.Standby:
		return fmt.Errorf("cannot export a standby replica, because its data would change under its readers: %w", cairn.ErrNotSupported)
	case spec.Size < 0:
		return fmt.Errorf("size %d: %w", spec.Size, cairn.ErrInvalid)
	}
	return nil
}

func hostFromRule(rule cairn.AccessRule, secrets Secrets) (Host, error) {
	if rule.Kind != cairn.AccessHost {
		return Host{}, fmt.Errorf("access rule %s: kind %q: iSCSI supports only hosts: %w", rule.ID, rule.Kind, cairn.ErrInvalid)
	}
	if rule.Level != cairn.AccessRO && rule.Level != cairn.AccessRW {
		return Host{}, fmt.Errorf("access rule %s: level %q is not rw or ro: %w", rule.ID, rule.Level, cairn.ErrInvalid)
	}
	if err := cairn.CheckInitiator(rule.Initiator); err != nil {
		return Host{}, fmt.Errorf("access rule %s: %w", rule.ID, err)
	}
	secret := secrets(rule.ID)
	// Reject the rule if the derived secret differs from the password that the host was given,
	// because the host could not log in.
	if !rule.Secret.Matches(secret) {
		return Host{}, fmt.Errorf("access rule %s: its secret is not the one that this node derives: %w", rule.ID, cairn.ErrInvalid)
	}
	return Host{Initiator: rule.Initiator, CHAP: cairn.AttachmentCHAP(rule.ID, secret)}, nil
}

// Locations returns the URL of each target at each of the node's portals, or at the volume's
// service address if it has one.
func Locations(spec drivers.ExportSpec, portals []netip.AddrPort) (locations []cairn.ExportLocation) {
	for _, readOnly := range []bool{false, true} {
		if !readOnly && isReadOnly(spec) {
			continue
		}
		for i, portal := range portals {
			if spec.Address.IsValid() && i > 0 {
				break
			}
			if spec.Address.IsValid() {
				portal = netip.AddrPortFrom(spec.Address.Addr(), portal.Port())
			}
			locations = append(locations, cairn.ExportLocation{
				URL: fmt.Sprintf("iscsi://%s/%s/%d", portal, targetName(spec, readOnly), LUN), Preferred: i == 0 && !readOnly, ReadOnly: readOnly,
			})
		}
	}
	return locations
}
