package cairn

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"time"
)

// ShareType is a named class of shares, defined by a set of extra specs. A support flag that is
// false means that the feature is not offered.
type ShareType struct {
	Name        string
	Description string
	Format      Format
	Driver      string // Required pool driver, or "" for any driver.
	Replication ReplicationType
	Failover    FailoverPolicy
	// MaxRPO is the maximum time span of writes that an automatic failover may lose, in
	// nanoseconds. 0 means no limit.
	MaxRPO         int64
	Snapshots      bool              // Extra spec snapshot_support.
	Clone          bool              // Extra spec create_share_from_snapshot_support.
	Revert         bool              // Extra spec revert_to_snapshot_support.
	MountSnapshots bool              // Extra spec mount_snapshot_support.
	Specs          map[string]string // Driver-specific extra specs, such as zfs:compression.
	CreatedAt      int64
	// Schedule is the default snapshot schedule for shares that do not set their own.
	Schedule Schedule `since:"3"`
	// RebuildAfter is how long, in nanoseconds, a standby may be lost before it is rebuilt.
	// RebuildOff disables rebuilding. So does 0, except in the built-in types.
	RebuildAfter int64 `since:"3"`
	// Retired is true if the type was deleted and only shares in the recycle bin still use it.
	Retired bool `since:"3"`
	// Revision is the number of updates.
	Revision uint64 `since:"8"`
	// StoredID is set by the first update, so that the ID survives a rename. Use the method ID.
	StoredID TypeID `since:"8"`
	// DisplayName is free text. Empty means that clients show Name.
	DisplayName string `since:"8"`
	// Private restricts the type to Projects, which are sorted.
	Private     bool              `since:"8"`
	Projects    []ProjectID       `since:"8"`
	Annotations map[string]string `since:"8"`
	// OptionalReplicas is true if shares can have standbys although Replication is not set. A
	// built-in type gets it with its first update.
	OptionalReplicas bool `since:"8"`
	// Backups is the backup schedule of the shares that have none, and whose project has none.
	Backups BackupPlan `json:",omitzero" since:"9"`
	// HasWritableReplicas makes the address of a mirrored share a location of each of its replicas.
	HasWritableReplicas bool `json:",omitempty" since:"11"`
	// DefaultFor lists, in order, the projects whose new shares of the type's format get the type if
	// the request names none. It may contain EveryProject. No two types of a format share an entry.
	DefaultFor []ProjectID `json:",omitempty" since:"11"`
}

// EveryProject in ShareType.DefaultFor stands for the projects that have no default of their own.
const EveryProject ProjectID = "*"

// Values of ShareType.RebuildAfter.
const (
	RebuildOff          = -1
	DefaultRebuildAfter = 10 * time.Minute // applies to the built-in types
)

// ID returns the type's unique ID. It is derived from the original name and the creation time, so
// the types that earlier versions stored have one too.
func (t *ShareType) ID() TypeID {
	if t.StoredID != "" {
		return t.StoredID
	}
	sum := sha256.Sum256(strconv.AppendInt([]byte("type/"+t.Name+"/"), t.CreatedAt, 10))
	sum[6], sum[8] = sum[6]&0x0f|0x80, sum[8]&0x3f|0x80 // a UUID of version 8 (RFC 9562)
	return TypeID(fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16]))
}

// Label returns the display name, or the name if there is none. It is unique within a format.
func (t *ShareType) Label() string { return cmp.Or(t.DisplayName, t.Name) }

// IsOfferedTo reports whether the project can see the type and give it to shares.
func (t *ShareType) IsOfferedTo(project ProjectID) bool {
	return !t.Private || slices.Contains(t.Projects, project)
}

// NeedsNetworkFence reports whether shares of this type need the packet filter fence when served
// over p. They do if an automatic failover can activate another replica while the old node's
// protocol server still accepts writes.
func (t *ShareType) NeedsNetworkFence(p Protocol) bool {
	return p.Traits().Gated && t.Failover == FailoverAuto
}

// OffersServiceAddress reports whether shares of this type can have a service address when served
// over p. A multipath host needs none.
func (t *ShareType) OffersServiceAddress(p Protocol) bool {
	return t.NeedsNetworkFence(p) || t.Replication == ReplicationSync && t.Failover == FailoverAuto && !p.Traits().Multipath
}

// MultiAttach reports whether volumes of this type may be attached to several hosts simultaneously.
func (t *ShareType) MultiAttach() bool { return t.Specs["multiattach"] == "true" }

// SpecEncrypted is the extra spec that, if it is "true", encrypts each share of a synchronous type
// with a key of its own.
const SpecEncrypted = "encrypted"

// IsEncrypted reports whether the type has SpecEncrypted.
func (t *ShareType) IsEncrypted() bool { return t.Specs[SpecEncrypted] == "true" }

// SpecMemberPromotion is the extra spec that, if it is "true", lets the members of a project do
// planned promotions of its shares.
const SpecMemberPromotion = "member_promotion"

// SpecRebalance is the extra spec that selects the displaced volumes whose roles the cluster rebalances
// without a request.
const SpecRebalance = "rebalance"

// The values of SpecRebalance.
const (
	RebalanceAuto     = "auto"     // Volumes whose hosts are known to reconnect. This is the default.
	RebalanceAttached = "attached" // Also volumes that any NBD client has attached.
	RebalanceManual   = "manual"   // No volume.
)

// ReplicationType is the replication mode of a share type, like Manila's replication_type.
type ReplicationType string

// The replication types. The zero value means that a share has a single replica.
const (
	ReplicationNone     ReplicationType = ""
	ReplicationReadable ReplicationType = "readable"
	ReplicationDR       ReplicationType = "dr"
	// ReplicationSync acknowledges a write only when all in-sync replicas have it.
	ReplicationSync ReplicationType = "sync"
)

// FailoverPolicy specifies whether an operator or the cluster promotes a standby when the active
// replica's node is down.
type FailoverPolicy string

// The failover policies: an operator promotes a standby, or the leader does.
const (
	FailoverManual FailoverPolicy = "manual"
	FailoverAuto   FailoverPolicy = "auto"
)

// SpecClear is the extra spec that controls whether a deleted volume is wiped. ClearZero overwrites
// the volume's extents before freeing them, and "none" leaves them unchanged.
const (
	SpecClear = "lvm:clear"
	ClearZero = "zero"
)

// SpecSectorSize is the extra spec that chooses the sector size of a type's new volumes.
const SpecSectorSize = "sector_size"

// The logical sector sizes that a volume can have, in bytes.
const (
	DefaultSectorSize = 512
	LargeSectorSize   = 4096
)

// SectorSize returns the sector size that the type specifies for its volumes, or 0 if it specifies
// none.
func (t *ShareType) SectorSize() int64 {
	for _, size := range []int64{DefaultSectorSize, LargeSectorSize} {
		if t.Specs[SpecSectorSize] == strconv.FormatInt(size, 10) {
			return size
		}
	}
	return 0
}

// SpecDefaultReplicas is the extra spec that sets the number of replicas of a new share whose
// request names none.
const SpecDefaultReplicas = "default_replicas"

// The names of the built-in types with asynchronous replication and automatic failover.
const (
	ReplicatedType       = "replicated"
	ReplicatedVolumeType = "replicated-volume"
)

// FailoverTypes returns the built-in types with automatic failover. A cluster stores each with the
// first share that names it, unless it has a type of that name. The state machine uses these
// values, so a change needs a new command version.
func FailoverTypes() []ShareType {
	return []ShareType{NewMirroredType(), {
		Name: ReplicatedType, Description: "file shares that fail over, without their last writes", Format: FormatFiles,
		Replication: ReplicationDR, Failover: FailoverAuto, Snapshots: true, Clone: true, Revert: true, MountSnapshots: true,
		Specs: map[string]string{SpecDefaultReplicas: "2"},
	}, {
		Name: ReplicatedVolumeType, Description: "volumes that fail over, without their last writes", Format: FormatBlock,
		Replication: ReplicationDR, Failover: FailoverAuto, Snapshots: true, Clone: true, Revert: true,
		Specs: map[string]string{SpecDefaultReplicas: "2"},
	}}
}

// FailoverType returns the type of FailoverTypes with that name, or nil.
func FailoverType(name string) *ShareType {
	if name != MirroredType && name != ReplicatedType && name != ReplicatedVolumeType {
		return nil // Most shares name another type, and should not pay for the list.
	}
	all := FailoverTypes()
	return &all[slices.IndexFunc(all, func(t ShareType) bool { return t.Name == name })]
}

// LocalType is the name of the built-in type for volumes with one replica and checksums.
const LocalType = "local"

// The names of the built-in types for two storage nodes. They have two synchronous replicas and
// automatic failover, and continue with one copy.
const (
	PairType      = "pair"
	PairShareType = "pair-share"
)

// YieldingTypes returns the built-in types whose names programs may have chosen for their own types
// before Cairn did. Such a type gives up its name to an operator's type, even after its first use.
// The state machine uses these values, so a change needs a new command version.
func YieldingTypes() []ShareType {
	return []ShareType{{
		Name: LocalType, Description: "volumes with one replica that verify what they read", Format: FormatBlock,
		Replication: ReplicationSync, Snapshots: true, Clone: true, Revert: true,
		Specs: map[string]string{SpecDefaultReplicas: "1", SpecMinCopies: "1"},
	}, {
		Name: PairType, Description: "volumes on two nodes that continue when either fails", Format: FormatBlock,
		Replication: ReplicationSync, Failover: FailoverAuto, Snapshots: true, Clone: true, Revert: true,
		Specs: map[string]string{SpecDefaultReplicas: "2", SpecMinCopies: "1", SpecMemberPromotion: "true"},
	}, {
		Name: PairShareType, Description: "NFS and SMB shares on two nodes that continue when either fails", Format: FormatFiles,
		Replication: ReplicationSync, Failover: FailoverAuto, Snapshots: true, Clone: true, Revert: true, MountSnapshots: true,
		Specs: map[string]string{SpecDefaultReplicas: "2", SpecMinCopies: "1"},
	}}
}

// YieldingType returns the type of YieldingTypes with that name, or nil.
func YieldingType(name string) *ShareType {
	if name != LocalType && name != PairType && name != PairShareType {
		return nil // Most shares name another type, and should not pay for the list.
	}
	all := YieldingTypes()
	return &all[slices.IndexFunc(all, func(t ShareType) bool { return t.Name == name })]
}
