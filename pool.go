package cairn

import (
	"math"
	"math/bits"
	"slices"
	"time"
)

// Pool is storage on one node that holds replicas. The node reports Total, Capabilities and the
// ratios at startup and whenever they change. Free and used bytes are telemetry and are not
// replicated.
type Pool struct {
	ID              PoolID
	Node            NodeID
	Name            string
	Driver          string
	Capabilities    []Capability // Sorted list of the driver's capabilities.
	Protocols       []Protocol   // Sorted list of the protocols that can export the pool.
	Total           int64
	ReservedPercent int64 // Percentage of Total that is never provisioned, 0 to 99.
	// OverSubscriptionPercent is the percentage of the unreserved space that may be provisioned.
	// The minimum, 100, means no oversubscription.
	OverSubscriptionPercent int64
	Frozen                  bool // If true, the pool accepts no new replicas.
	Fault                   Fault
	// Notes are messages from the driver for the operator, such as how size limits are enforced.
	Notes []string
	// Filled is the usage level, in percent, of the last pool.full event. It is 0 if usage is below
	// the lowest level that causes an event.
	Filled int64 `since:"4"`
	// FilledAt is when Filled last changed to a level above 0.
	FilledAt int64 `since:"8"`
	// RepairedBytes counts the damaged data of synchronous volumes that was repaired in the pool.
	RepairedBytes int64 `json:",omitempty" since:"9"`
	// NeedsSearch is set from a recovery of the cluster until the pool has reported its orphans.
	NeedsSearch bool `json:",omitempty" since:"9"`
	// SlowAt is when the leader found the pool's disk slow, or 0 if it is not.
	SlowAt int64 `json:",omitempty" since:"9"`
	// Storage is where the pool is on its node. It is zero until the node has reported it.
	Storage PoolStorage `json:",omitzero" since:"9"`
	// IsLost is set from a rebuild of the cluster until the node has registered new, empty storage.
	IsLost bool `json:",omitempty" since:"10"`
	// HasLostFeatures is set if the last change of Protocols or Capabilities has left replicas that
	// the pool cannot export.
	HasLostFeatures bool `json:",omitempty" since:"10"`
	// IsRetiring is set with Frozen if the pool's replicas must leave it.
	IsRetiring bool `json:",omitempty" since:"10"`
	// Mount is how the pool's disk was mounted when its node last opened it, or "" if that is unknown.
	// A node that has lost its data directory learns from it whether the pool needs a mounted disk.
	Mount PoolMount `json:",omitempty" since:"11"`
}

// PoolMount specifies the file system that has a pool's directory.
type PoolMount string

// The file systems of a pool's directory.
const (
	MountNone      PoolMount = "none"      // the root file system; also a pool without a directory
	MountParent    PoolMount = "parent"    // one that is mounted at a parent of the directory
	MountDirectory PoolMount = "directory" // one that is mounted at the directory itself
)

// PoolStorage describes the storage of a pool. A node that has lost its data directory opens the
// pools that were added by command from this description.
type PoolStorage struct {
	Location   string // Directory, ZFS dataset, or LVM "group" or "group/thin-pool".
	IsAdded    bool   // A command added the pool, so it is not in the node's configuration file.
	MaxSize    int64  // Maximum capacity in bytes, or 0.
	FileSystem string // File system of the shares in an LVM thin pool, or "".
	// UUID identifies the file system that Cairn created and mounts at Location, or is "".
	UUID string
}

// MinShareSize returns the smallest size on which FileSystem can be created, or 0 if there is none.
func (s PoolStorage) MinShareSize() int64 {
	switch s.FileSystem {
	case "xfs":
		return MinVolumeShareSize
	case "ext4":
		return 16 << 20
	}
	return 0
}

// IsSlow reports whether the pool's disk works, but much more slowly than those of other nodes.
func (p *Pool) IsSlow() bool { return p.SlowAt != 0 }

// SlowDiskLatency is the latency from which a disk may be slow, at a timeout scale of 1.
const SlowDiskLatency = 150 * time.Millisecond

// DiskLatency is how long the recent checks of a pool's disk took. It is telemetry, and the zero
// value means unknown.
type DiskLatency struct {
	// Typical is the median, or the latest check if that took longer.
	Typical time.Duration
	// Sustained is the minimum. It is 0 if there are too few checks, or load may explain one.
	Sustained time.Duration
}

// IsFarBelow reports whether the latency is known, and at most a fifth of the other.
func (l DiskLatency) IsFarBelow(other time.Duration) bool {
	return l.Typical > 0 && 5*l.Typical <= other
}

// Ref returns a reference to the pool.
func (p *Pool) Ref() Ref { return Ref{Kind: KindPool, ID: string(p.ID), Name: p.Name} }

// Provisionable returns how many bytes may be provisioned in the pool. It follows Manila's rule for
// thin pools: (total - reserved) * oversubscription ratio, rounded down. The result saturates
// instead of overflowing.
func (p *Pool) Provisionable() int64 {
	ratio := max(p.OverSubscriptionPercent, 100)
	high, low := bits.Mul64(uint64(max(p.Total, 0)), uint64(100-p.ReservedPercent)*uint64(ratio))
	if high >= 100*100 {
		return math.MaxInt64
	}
	bytes, _ := bits.Div64(high, low, 100*100)
	return int64(min(bytes, math.MaxInt64))
}

// Available returns how many more bytes may be provisioned in the pool, given the bytes already
// provisioned.
func (p *Pool) Available(provisioned int64) int64 { return max(0, p.Provisionable()-provisioned) }

// IsFull reports whether a thin pool with that many free bytes, or -1 if they are unknown, is too full
// for a new replica. A file system that rejects writes usually still reports some free blocks.
func (p *Pool) IsFull(free int64) bool {
	return free >= 0 && free < min(p.Total/100, 64<<20) && !slices.Contains(p.Capabilities, CapThick)
}

// WarningPrefix marks an entry of Pool.Notes that requires operator action. Other notes are
// informational.
const WarningPrefix = "warning: "

// Capability is an optional feature that a pool driver implements.
type Capability string

// The capabilities. Each optional driver interface has a corresponding capability.
const (
	CapSnapshot Capability = "snapshot"
	CapRevert   Capability = "revert"
	CapClone    Capability = "clone"
	CapResize   Capability = "resize"
	CapAdopt    Capability = "adopt"
	CapUsage    Capability = "usage"
	// CapAdoptSnapshot means that the pool can adopt a snapshot that was taken outside of Cairn.
	CapAdoptSnapshot Capability = "adopt_snapshot"
	// CapReplicate means that the pool can replicate to and from other pools of the same driver.
	CapReplicate Capability = "replicate"
	// CapExchange means that the pool can replicate to and from pools of other drivers that also
	// have this capability.
	CapExchange Capability = "exchange"
	// CapGroupSnapshot means that several replicas can be snapshotted at a single point in time.
	CapGroupSnapshot Capability = "group_snapshot"
	// CapFence means that the node blocks clients from its NFS server when its lease expires, even
	// if the Cairn process has crashed or hangs.
	CapFence Capability = "fence"
	// CapLiveSnapshot means that snapshots are atomic even during writes that cannot be quiesced,
	// such as writes over NFS.
	CapLiveSnapshot Capability = "live_snapshot"
	// CapLinkedClone means that a clone depends on its source snapshot for its entire lifetime.
	CapLinkedClone Capability = "linked_clone"
	// CapThick means that volumes are thick-provisioned: their full size is allocated at creation.
	CapThick Capability = "thick"
	// CapTenantNFS means that share servers may export the pool over NFS: no client can forge a
	// file handle that leads to another share, or the operator accepts that risk.
	CapTenantNFS Capability = "tenant_nfs"
	// CapNBDAddress means that the node's NBD server accepts connections at service addresses.
	CapNBDAddress Capability = "nbd_address"
	// CapLocalDisk means that the node can pass the requests of its iSCSI target through Cairn's
	// process, which enforces rate limits.
	CapLocalDisk Capability = "local_disk"
)

// HasLinearHistory reports whether the pool can replicate only the snapshots that the live data
// descends from. A revert then cannot retain the snapshots that are newer than its target.
func (p *Pool) HasLinearHistory() bool { return p.Driver == "zfs" }
