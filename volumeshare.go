package cairn

import (
	"cmp"
	"slices"
)

// The built-in types whose shares are file systems on synchronous volumes.
const (
	// MirroredShareType has three replicas and automatic failover.
	MirroredShareType = "mirrored-share"
	// LocalShareType has one replica. It replaces the default type where no pool can enforce a size.
	LocalShareType = "local-share"
)

// MinVolumeShareSize is the size of the smallest XFS file system.
const MinVolumeShareSize = 300 << 20

// MaxVolumeShareGrowth limits a share to that multiple of Share.FormattedSize. XFS grows by adding
// allocation groups of the first size, and each mount reads all of them.
const MaxVolumeShareGrowth = 128

// MinFormattedSize is the size for which smaller file systems are laid out, so that all can reach
// 16 TiB.
const MinFormattedSize = 128 << 30

// Durability specifies when the changes of an SMB share on a volume are durable on all replicas.
type Durability string

// The values of Durability.
const (
	// DurableAlways makes each change durable before it is acknowledged. It is the default.
	DurableAlways Durability = "always"
	// DurableOnFlush makes a change durable when a client flushes it, or else within a second.
	DurableOnFlush Durability = "flush"
)

// Durability returns when the share's changes are durable, or "" if that cannot be chosen.
func (s *Share) Durability() Durability {
	switch {
	case !s.IsOnVolume || s.Protocol != ProtocolSMB:
		return ""
	case s.DefersSyncs:
		return DurableOnFlush
	}
	return DurableAlways
}

// VolumeShareTypes returns the built-in types of shares on volumes. A cluster stores each with the
// first share that names it. The state machine uses these values, so a change needs a new command
// version.
func VolumeShareTypes() []ShareType {
	return []ShareType{{
		Name: MirroredShareType, Description: "NFS and SMB shares that lose no write when a node fails", Format: FormatFiles,
		Replication: ReplicationSync, Failover: FailoverAuto, Snapshots: true, Clone: true, Revert: true, MountSnapshots: true,
	}, {
		Name: LocalShareType, Description: "NFS and SMB shares with sizes and snapshots on any pool", Format: FormatFiles,
		Replication: ReplicationSync, Snapshots: true, Clone: true, Revert: true, MountSnapshots: true,
		Specs: map[string]string{SpecDefaultReplicas: "1", SpecMinCopies: "1"},
	}}
}

// BuiltInTypes returns FailoverTypes, VolumeShareTypes and YieldingTypes.
func BuiltInTypes() []ShareType {
	return slices.Concat(FailoverTypes(), VolumeShareTypes(), YieldingTypes())
}

// BuiltInType returns the type of BuiltInTypes with that name, or nil.
func BuiltInType(name string) *ShareType {
	switch name {
	case MirroredShareType:
		return &VolumeShareTypes()[0]
	case LocalShareType:
		return &VolumeShareTypes()[1]
	}
	return cmp.Or(FailoverType(name), YieldingType(name))
}

// PutsFilesOnVolume reports whether the type's shares have Share.IsOnVolume set.
func (t *ShareType) PutsFilesOnVolume() bool {
	return t.Format == FormatFiles && t.Replication == ReplicationSync
}

// HasBlockReplicas reports whether the share's replicas are volumes in their pools.
func (s *Share) HasBlockReplicas() bool { return s.IsVolume() || s.IsOnVolume }

// ClientNoun returns what messages call the machines that use the share: "hosts" or "clients".
func (s *Share) ClientNoun() string {
	if s.IsVolume() {
		return "hosts"
	}
	return "clients"
}

// The capabilities of a pool whose node can mount its volumes, and serve their files.
const (
	CapVolumeNFS Capability = "volume_nfs"
	CapVolumeSMB Capability = "volume_smb"
)

// VolumeCapability returns the capability that a pool needs to serve a share on a volume over the
// protocol, or "" if the protocol serves no such share.
func (p Protocol) VolumeCapability() Capability {
	switch p {
	case ProtocolNFS:
		return CapVolumeNFS
	case ProtocolSMB:
		return CapVolumeSMB
	}
	return ""
}
