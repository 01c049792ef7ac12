package resource

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// capability is a property of a pool that an extra spec can require.
type capability struct {
	// value returns what clients see, or nil if the pool lacks the capability.
	value func(*pb.Pool) any
	// condition returns the placement expression that selects the pools that meet a requirement. An
	// expression, unlike a list of pools, also covers the pools that are added later.
	condition func(requirement) string
}

// The conditions that do not depend on the pool.
const (
	everyPool = "true"
	noPool    = "false"
)

// vendorName is what OpenStack's LVM and ZFS drivers report, so the types of a cloud that Cairn
// takes over name it.
const vendorName = "Open Source"

func capabilitiesOf(format cairn.Format) map[string]capability {
	name := textCapability("pool.name", PoolName)
	all := map[string]capability{
		"pool_name":               name,
		"driver":                  textCapability("pool.driver", (*pb.Pool).GetDriver),
		"vendor_name":             constantCapability(vendorName),
		"driver_version":          constantCapability("1.0"),
		"storage_protocol":        protocolCapability(format),
		"total_capacity_gb":       sizeCapability("pool.total", (*pb.Pool).GetTotal),
		"free_capacity_gb":        sizeCapability("pool.free", (*pb.Pool).GetFree),
		"provisioned_capacity_gb": sizeCapability("pool.promised", (*pb.Pool).GetProvisioned),
		"allocated_capacity_gb":   sizeCapability("pool.promised", (*pb.Pool).GetProvisioned),
		"compression":             zfsCapability(),
		"dedupe":                  zfsCapability(),

		"snapshot_support":                   driverCapability(cairn.CapSnapshot, true, false),
		"create_share_from_snapshot_support": driverCapability(cairn.CapClone, true, false),
		"revert_to_snapshot_support":         driverCapability(cairn.CapRevert, true, false),
		"mount_snapshot_support":             driverCapability(cairn.CapSnapshot, format == cairn.FormatFiles, false),
		"thin_provisioning":                  driverCapability(cairn.CapThick, false, true),
	}
	if format == cairn.FormatBlock {
		all["volume_backend_name"] = name
		all["thin_provisioning_support"] = all["thin_provisioning"]
		all["thick_provisioning_support"] = driverCapability(cairn.CapThick, true, false)
		all["replication_enabled"] = driverCapability(cairn.CapReplicate, true, false)
		all["replication"] = all["replication_enabled"]
		all["replication_type"] = driverCapability(cairn.CapReplicate, string(cairn.ReplicationDR), nil)
		all["consistent_group_snapshot_enabled"] = driverCapability(cairn.CapGroupSnapshot, true, false)
		all["multiattach"] = constantCapability(true)
		all["online_extend_support"] = constantCapability(true)
		all["QoS_support"] = constantCapability(true)
		all["cacheable"] = constantCapability(false)
		return all
	}
	all["share_backend_name"] = name
	all["replication_type"] = driverCapability(cairn.CapReplicate, string(cairn.ReplicationReadable), nil)
	all[writableCapability] = volumeShareCapability()
	// All replicas of a share are on pools with one driver.
	all["replication_domain"] = all["driver"]
	all["sg_consistent_snapshot_support"] = driverCapability(cairn.CapGroupSnapshot, "host", nil)
	// The value depends on the pool's node. Placement needs no condition for it, because a share's
	// network already selects the nodes that reach it.
	all[ShareServersSpec] = constantCapability(true)
	all["security_service_update_support"] = constantCapability(true)
	all["network_allocation_update_support"] = constantCapability(false)
	all["share_server_multiple_subnet_support"] = constantCapability(false)
	all["qos"] = constantCapability(false)
	all["ipv4_support"] = constantCapability(true)
	all["ipv6_support"] = constantCapability(true)
	return all
}

func constantCapability(value any) capability {
	return capability{
		value:     func(*pb.Pool) any { return value },
		condition: func(q requirement) string { return strconv.FormatBool(q.isMetBy(value)) },
	}
}

// driverCapability has one value for the pools whose driver has a feature, and one for the others.
func driverCapability(feature cairn.Capability, with, without any) capability {
	value := func(p *pb.Pool) any {
		if slices.Contains(p.GetCapabilities(), string(feature)) {
			return with
		}
		return without
	}
	return capability{value, func(q requirement) string {
		switch a, b := q.isMetBy(with), q.isMetBy(without); {
		case a == b:
			return strconv.FormatBool(a)
		case a:
			return fmt.Sprintf("%q in pool.capabilities", feature)
		}
		return fmt.Sprintf("%q not in pool.capabilities", feature)
	}}
}

// writableCapability is true for the pools that can have replicas of replication_type=writable.
const writableCapability = "writable_replica_support"

// volumeShareCapability is true for the pools that can serve mirrored shares over some protocol.
func volumeShareCapability() capability {
	nfs, smb := cairn.ProtocolNFS.VolumeCapability(), cairn.ProtocolSMB.VolumeCapability()
	value := func(p *pb.Pool) any {
		return slices.Contains(p.GetCapabilities(), string(nfs)) || slices.Contains(p.GetCapabilities(), string(smb))
	}
	return capability{value, func(q requirement) string {
		with, without := q.isMetBy(true), q.isMetBy(false)
		if with == without {
			return strconv.FormatBool(with)
		}
		return fmt.Sprintf("(%q in pool.capabilities || %q in pool.capabilities) == %t", nfs, smb, with)
	}}
}

// zfsCapability is a feature that only ZFS has, and that each type can turn on or off.
func zfsCapability() capability {
	return capability{func(p *pb.Pool) any { return p.GetDriver() == "zfs" }, func(q requirement) string {
		switch {
		case q.isMetBy(false):
			return everyPool
		case q.isMetBy(true):
			return `pool.driver == "zfs"`
		}
		return noPool
	}}
}

func textCapability(variable string, value func(*pb.Pool) string) capability {
	return capability{
		value:     func(p *pb.Pool) any { return value(p) },
		condition: func(q requirement) string { return q.textCondition("lower(" + variable + ")") },
	}
}

func sizeCapability(variable string, bytes func(*pb.Pool) int64) capability {
	value := func(p *pb.Pool) any {
		if bytes(p) < 0 {
			return "unknown"
		}
		return math.Floor(float64(bytes(p))/gib*100) / 100
	}
	return capability{value, func(q requirement) string { return q.numberCondition(variable + " / GiB") }}
}

// PreferredVolumeProtocol is iSCSI, because Nova's connectors do not support NBD.
const PreferredVolumeProtocol = cairn.ProtocolISCSI

// protocolNames returns the protocols of a format, the preferred one first, with OpenStack's names.
func protocolNames(format cairn.Format) (protocols []cairn.Protocol, names []string) {
	if format == cairn.FormatBlock {
		return []cairn.Protocol{PreferredVolumeProtocol, cairn.ProtocolNVMe, cairn.ProtocolISER, cairn.ProtocolFC, cairn.ProtocolNBD}, []string{"iSCSI", "NVMe-oF", "iSER", "FC", "nbd"}
	}
	return []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolSMB, cairn.ProtocolWebDAV}, []string{"NFS", "CIFS", "WEBDAV"}
}

// VolumeProtocolOf returns the first protocol that the extra spec storage_protocol of a volume type
// allows, or else PreferredVolumeProtocol.
func VolumeProtocolOf(t *pb.ShareType) cairn.Protocol {
	protocols, names := protocolNames(cairn.FormatBlock)
	specs := ExtraSpecs(t)
	for _, key := range []string{"storage_protocol", "capabilities:storage_protocol"} {
		q, _ := parseRequirement(key, specs[key])
		if i := slices.IndexFunc(names, func(name string) bool { return q.matches(name) }); i >= 0 {
			return protocols[i]
		}
	}
	return PreferredVolumeProtocol
}

// servesProtocol reports whether a pool serves the protocol for any type.
func servesProtocol(p *pb.Pool, protocol cairn.Protocol) bool {
	return slices.Contains(p.GetProtocols(), string(protocol)) || slices.Contains(p.GetCapabilities(), string(protocol.VolumeCapability()))
}

// protocolCapability is a list such as NFS_CIFS in Manila, and the volume's protocol in Cinder.
func protocolCapability(format cairn.Format) capability {
	protocols, names := protocolNames(format)
	value := func(p *pb.Pool) any {
		var served []string
		for i, protocol := range protocols {
			// Manila's tools compare the whole value and know only NFS and CIFS, so the other
			// protocols appear only as a pool's first.
			isListed := served == nil || protocol == cairn.ProtocolSMB
			if isListed && servesProtocol(p, protocol) {
				served = append(served, names[i])
			}
		}
		return strings.Join(served, "_")
	}
	return capability{value, func(q requirement) string {
		var conditions []string
		for _, subset := range subsetsOf(names) {
			if !q.matches(strings.Join(subset, "_")) || format == cairn.FormatBlock && len(subset) > 1 {
				continue
			}
			var parts []string
			for _, name := range subset {
				protocol := protocols[slices.Index(names, name)]
				if format == cairn.FormatBlock {
					parts = append(parts, fmt.Sprintf("protocol == %q", protocol))
				} else {
					parts = append(parts, fmt.Sprintf("%q in pool.protocols", protocol))
				}
			}
			conditions = append(conditions, strings.Join(parts, " && "))
		}
		if conditions == nil {
			return noPool
		}
		return strings.Join(conditions, " || ")
	}}
}

// subsetsOf returns the non-empty subsets of a short list. Each keeps the list's order.
func subsetsOf(items []string) (subsets [][]string) {
	for _, item := range items {
		for _, subset := range subsets {
			subsets = append(subsets, slices.Concat(subset, []string{item}))
		}
		subsets = append(subsets, []string{item})
	}
	return subsets
}

// PoolCapabilities returns what a pool offers for shares or for volumes, in the scheduler's terms.
func PoolCapabilities(p *pb.Pool, format cairn.Format) map[string]any {
	values := map[string]any{
		"reserved_percentage":         p.GetReservedPercent(),
		"max_over_subscription_ratio": float64(p.GetOverSubscriptionPercent()) / 100,
	}
	for key, c := range capabilitiesOf(format) {
		values[key] = c.value(p)
	}
	return values
}

// MatchesSpecs reports whether the result of PoolCapabilities meets all extra specs of a type.
func MatchesSpecs(capabilities map[string]any, specs map[string]string) bool {
	for key, text := range specs {
		if q, ok := parseRequirement(key, text); ok && !q.isMetBy(capabilities[q.capability]) {
			return false
		}
	}
	return true
}
