package drivers

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/cairn-storage/cairn"
)

// ErrNodeUnfit marks the failure of an export whose cause is in this machine, and not in the share.
var ErrNodeUnfit = errors.New("this node cannot serve it")

// Exporter serves replicas and mounted snapshots to clients. Safe for concurrent use.
type Exporter interface {
	// Export serves spec with exactly the given access rules, and replaces any export with the same
	// ID. Requests that start after Export returns are subject to the new rules. Export is
	// idempotent.
	Export(ctx context.Context, spec ExportSpec) ([]cairn.ExportLocation, error)
	// Unexport stops serving an export and returns when none of its requests is in progress. It
	// succeeds if the export does not exist.
	Unexport(ctx context.Context, id ExportID) error
	// Exports returns the current exports, sorted by ID.
	Exports(ctx context.Context) ([]ExportSpec, error)
	// Fence immediately rejects writes to the replica for all epochs lower than below. It returns
	// when no such write is in progress.
	Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error
}

// PoolChecker is implemented by exporters that support only some kinds of pool.
type PoolChecker interface {
	// CheckPool returns nil if the exporter can serve replicas on a pool with the given properties.
	// Otherwise the error explains the reason to the operator.
	CheckPool(info Info) error
}

// Quiescer is implemented by exporters that can pause writes, so that a pool without
// Info.AtomicSnapshots can take a consistent snapshot.
type Quiescer interface {
	// Quiesce waits for the export's writes in progress, and blocks new writes until resume is
	// called or ctx is done. resume may be called more than once. Quiesce succeeds if the export
	// does not exist.
	Quiesce(ctx context.Context, id ExportID) (resume func(), err error)
}

// Withholder is implemented by exporters that can withhold (temporarily block) all responses to
// clients. This works even though the protocol server answers clients without involving Cairn.
type Withholder interface {
	// Withhold blocks responses to all clients of all of the exporter's exports, and returns once
	// the block is in effect. The block lasts until release is called or timeout elapses, even if
	// this process dies. Clients retransmit their requests. An error from release means that the
	// block may have ended early.
	Withhold(ctx context.Context, timeout time.Duration) (release func(ctx context.Context) error, err error)
}

// StartDelayer is implemented by exporters whose server exits with this process, and so has to get
// all its exports again.
type StartDelayer interface {
	// DelayStart keeps the server down until start is called. It must precede all other calls.
	// Meanwhile, exports are validated and recorded, and count as served. start waits until the
	// server is ready or has failed, or ctx is done. Exports then shows what the server has rejected.
	DelayStart() (start func(context.Context))
}

// PrimaryServer is implemented by exporters that obey ExportSpec.Primary. No other exporter is given
// a synchronous volume, because its writes would bypass the mirrors.
type PrimaryServer interface {
	ServesPrimary() bool
}

// StandbyServer is implemented by exporters that can serve standby replicas read-only
// (ExportSpec.Standby).
type StandbyServer interface {
	// InUse reports whether a request is in progress on the export. It returns false if the export
	// does not exist.
	InUse(ctx context.Context, id ExportID) (bool, error)
}

// LockKeeper is implemented by exporters that store client locks with the replica's data, so that
// the locks move with the data.
type LockKeeper interface {
	// EndLocks removes all client locks stored under root. The replica must not be exported.
	EndLocks(ctx context.Context, root string) error
}

// ExportID identifies an export of a replica or of one of its snapshots.
type ExportID struct {
	Replica  cairn.ReplicaID
	Snapshot cairn.SnapshotID // empty if the replica itself is exported
}

// String formats the ID for error messages.
func (id ExportID) String() string {
	if id.Snapshot != "" {
		return fmt.Sprintf("replica %s snapshot %s", id.Replica, id.Snapshot)
	}
	return fmt.Sprintf("replica %s", id.Replica)
}

// ExportSpec holds the settings that an exporter needs to serve one replica or snapshot.
type ExportSpec struct {
	ID ExportID
	// Share is the share's ID. The path that clients use is derived from it, so renaming the share
	// does not change the path.
	Share cairn.ShareID
	// Name, if not empty, is a result of ExportName. An exporter may serve the share under it, too,
	// with the same rules. It then lists those locations last, and none of them as preferred.
	Name     string `json:",omitempty"`
	Root     string
	Staging  string // directory for uploads in progress, on Root's file system; empty for snapshots
	Epoch    uint64
	ReadOnly bool // set for snapshots and for replicas that are not active
	// Standby is set if the exported snapshot belongs to a standby replica, which received it by
	// replication. The snapshot is served under that replica's path. If several such snapshots are
	// exported, new requests use the one with the greatest ID. A request in progress keeps using
	// its original snapshot.
	Standby bool `json:",omitempty"`
	// Version, if nonzero, is the snapshot's creation time in Unix nanoseconds. The share's clients
	// then see the snapshot as a previous version of their files. Other clients have access only if
	// Rules grants it.
	Version int64 `json:",omitempty"`
	Size    int64 // size in bytes; the exporter rejects writes beyond it if EnforceSize is set
	// SectorSize is a volume's logical sector size in bytes, or 0 for the exporter's default.
	SectorSize int64 `json:",omitempty"`
	// HasExactSize is set for a volume's snapshot that can be shorter than Size only by truncation.
	HasExactSize bool `json:",omitempty"`
	// EnforceSize is set if the pool's Info.Enforcement is EnforcedByExporter.
	EnforceSize bool
	Rules       []cairn.AccessRule // complete set of access rules; empty denies all clients
	// Fenced is set if the cluster may fail over to another node without contacting this one. The
	// export must then become unreachable as soon as this node's lease expires, even if this
	// process hangs or has died.
	Fenced bool `json:",omitempty"`
	// Address, if valid, is the service address that clients use instead of the node's own
	// addresses. It moves with the active replica.
	Address netip.Prefix `json:",omitzero"`
	// Squash specifies which users an NFS server maps to the anonymous user.
	Squash cairn.Squash `json:",omitzero"`
	// SMB has the options of an SMB share. It is zero for snapshots.
	SMB cairn.SMBOptions `json:",omitzero"`
	// Rate limits the clients' I/O per second.
	Rate cairn.Rate `json:",omitzero"`
	// MultiAttach is set for volumes that several hosts may attach concurrently. It is not set for
	// protocols that are fenced by a packet filter (Traits.Gated).
	MultiAttach bool `json:",omitempty"`
	// Server is the share server that serves the export, or "" for the node's own server.
	Server cairn.ShareServerID `json:",omitempty"`
	// Layers is the pool of a volume, if the exporter must write and read snapshots through it. It
	// is not a setting, so exporters neither record nor compare it.
	Layers LayeredPool `json:"-"`
	// Primary is set for a synchronous volume. The exporter must then make every change through it.
	Primary Primary `json:"-"`
	// HarmlessLosses is how many of Primary.Losses have turned out to affect no write.
	HarmlessLosses uint64 `json:"-"`
	// IsNew is set for a file share on a volume that has never been available. Only then may a blank
	// volume be formatted.
	IsNew bool `json:"-"`
	// RolledBackAt is Share.RolledBackAt. File handles are valid only while it stays the same.
	RolledBackAt int64 `json:"-"`
	// DefersSyncs is Share.DefersSyncs.
	DefersSyncs bool `json:"-"`
	// IsMounted is set if Root is on a mounted volume, whose device an NFS server must be able to read.
	IsMounted bool `json:"-"`
	// RecoveryDir, if not empty, is a directory for NFS client records that moves with the data.
	RecoveryDir string `json:"-"`
	// Throttle enforces Rate below Root, if that is on a mounted volume.
	Throttle Throttle `json:"-"`
}

// Throttle delays the requests of a device. A server must not take that for a hung disk.
type Throttle interface {
	// HasWaiters reports whether it delays a request now.
	HasWaiters() bool
	// Lift suspends the limit until end is called.
	Lift() (end func())
}

// Primary passes a volume's changes to all of its replicas, including the local one. Its methods
// wait while too few replicas are available. A method returns cairn.ErrStale once another primary
// must be used. The exporter must then disconnect the client, which repeats its request.
type Primary interface {
	Write(ctx context.Context, data []byte, offset int64) error
	// TryWrite starts a write, or returns nil if that may block. It does not retain data.
	TryWrite(data []byte, offset int64) PendingWrite
	// Zero makes a range read as zeros, and may deallocate it if mayPunch is set.
	Zero(ctx context.Context, r Range, mayPunch bool) error
	Flush(ctx context.Context) error
	// View calls read while ExportSpec.Root has only acknowledged data in the range.
	View(ctx context.Context, r Range, read func() error) error
	// TryView is like View, but returns false instead of waiting.
	TryView(r Range, read func() bool) bool
	// Repair reads data that Root cannot read from another replica, and rewrites it.
	Repair(ctx context.Context, data []byte, offset int64) error
	// Losses counts how often writes that were not flushed may have been lost. It never changes for
	// one Primary.
	Losses() uint64
}

// PendingWrite is a write that has started. Later flushes and snapshots include it.
type PendingWrite interface {
	// Wait returns nil once all replicas have the write. It fails only if the primary has stopped or
	// ctx is done.
	Wait(ctx context.Context) error
}

// Continues reports whether the spec's primary has all that the primary of old has acknowledged, and
// nothing newer. Another node can have served the volume only in another epoch.
func (s ExportSpec) Continues(old ExportSpec) bool {
	return s.Primary != nil && old.Primary != nil && s.Epoch == old.Epoch && s.RolledBackAt == old.RolledBackAt && s.Primary.Losses() == old.Primary.Losses()
}

// ServedAt returns the addresses that clients connect to: the service address if there is one,
// otherwise the node's addresses.
func (s ExportSpec) ServedAt(node []netip.Addr) []netip.Addr {
	if s.Address.IsValid() {
		return []netip.Addr{s.Address.Addr()}
	}
	return node
}

// Guard decides whether this node may still serve a replica. Exporters consult it on every request.
type Guard interface {
	// Check returns nil if the replica may be served. Otherwise the error wraps cairn.ErrStale (the
	// epoch is not current) or cairn.ErrUnavailable (the node has no lease).
	Check(replica cairn.ReplicaID, epoch uint64) error
}
