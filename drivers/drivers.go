// Package drivers defines the contract between Cairn and the storage of one machine. A Pool stores
// replicas, and an Exporter serves them to clients. The package uses the types of package cairn and
// does not depend on Raft, actors or gRPC.
//
// Each optional capability is a separate interface, so a driver cannot advertise a capability that
// it does not implement. Package drivertest tests every pool driver against the following clauses.
//
//  1. Identity. An object's name on disk is derived from its ID. The object stores its ID and epoch
//     in an ownership mark (a property, a tag, an xattr or a side file). An object without the mark
//     is foreign and is never modified: every call that encounters it, including Stat and Delete,
//     returns cairn.ErrExists with "foreign" in the message. A foreign object is not reported as
//     absent, because it may be a replica whose mark was lost.
//  2. Idempotent creation. Create succeeds if the ID already exists with the same specification. It
//     returns cairn.ErrExists if the specification differs.
//  3. Idempotent deletion. Delete succeeds if the object does not exist. It returns cairn.ErrInUse
//     for an object in use and never forces the deletion.
//  4. Absence must be proven. A call returns cairn.ErrNotFound only if the object certainly does
//     not exist. An unresponsive pool, a missing permission or an unrecognized tool message is a
//     different error.
//  5. The commit point comes last. An object either becomes ready in one atomic step, or is marked
//     "creating" first and "ready" last. The next call with the same ID completes or removes an
//     object that a crash left incomplete.
//  6. No hidden state. A driver keeps no state that List could not rebuild after a restart.
//  7. Cancellation. A call returns promptly when its context is done. Its outcome is then unknown,
//     so the caller must call Stat before it retries. While the cancelled call is still running,
//     Stat waits for it or sets Object.Busy. It never returns cairn.ErrNotFound during that time.
//  8. Epochs. Every call that changes an object carries an epoch, which is a fencing token. The
//     object durably stores the highest epoch that it has seen. A call with a lower epoch returns
//     cairn.ErrStale and changes nothing, even after a restart.
//
// All methods are safe for concurrent use on different IDs. The caller must serialize calls on one
// ID, which the replica's actor does. Only Stat, List, Send, SendSize and Changed may run
// concurrently with another call on the same ID.
package drivers

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// OwnerError reports that storage has the ownership tag of this pool, not of the expected one.
type OwnerError cairn.PoolID

func (e OwnerError) Error() string { return "belongs to pool " + string(e) }

// ErrForeign reports that the name is taken by an object without Cairn's ownership mark.
var ErrForeign = fmt.Errorf("foreign object: %w", cairn.ErrExists)

// IncompleteListError reports that Pool.List has read all replicas except those that are corrupt.
type IncompleteListError struct {
	Objects []Object
	Corrupt []cairn.ReplicaID
	Err     error // why the first of them is corrupt
}

func (e *IncompleteListError) Error() string { return e.Err.Error() }
func (e *IncompleteListError) Unwrap() error { return e.Err }

// Pool stores replicas, for example in a directory, a zpool or an LVM volume group.
type Pool interface {
	// Info returns the pool's size, free space and properties.
	Info(ctx context.Context) (Info, error)
	// Stat returns the state of one replica, or cairn.ErrNotFound if the replica certainly does not
	// exist. An incomplete replica is returned with Ready set to false.
	Stat(ctx context.Context, id cairn.ReplicaID) (Object, error)
	// List returns all replicas that have Cairn's ownership mark, including incomplete ones, sorted
	// by ID.
	List(ctx context.Context) ([]Object, error)
	// Create creates an empty replica. If the replica already exists with the same size, Create
	// returns it.
	Create(ctx context.Context, spec CreateSpec) (Object, error)
	// Delete removes the replica and its snapshot metadata. It returns cairn.ErrInUse while the
	// replica has snapshots.
	Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error
}

// Info describes a pool. Free is a measurement; the other fields describe the pool's configuration.
type Info struct {
	Total int64 // capacity in bytes
	Free  int64 // bytes currently available
	// Enforcement specifies which layer enforces a replica's size limit.
	Enforcement Enforcement
	// Layout specifies how replicas are stored. Some exporters support only some layouts.
	Layout Layout
	// Volumes is set if the pool can store block volumes (cairn.FormatBlock).
	Volumes bool
	// AtomicSnapshots is set if a snapshot captures one point in time even while clients write.
	// Otherwise the caller must quiesce writes first.
	AtomicSnapshots bool
	// Thick is set if volumes are thickly provisioned: they allocate their full size on creation.
	// Create then writes the whole volume, which takes as long as copying it.
	Thick bool
	// GrowsOnly is set if replicas cannot shrink. Resize to a smaller size then returns
	// cairn.ErrDataLoss.
	GrowsOnly bool
	// SameUUID is set if snapshots and clones have the same file system UUID as their origin. Some
	// exporters cannot distinguish such file systems.
	SameUUID bool
	// LinkedClones is set if a clone depends on its source snapshot for as long as the clone
	// exists.
	LinkedClones bool
	// CopiesClones is set if a clone shares no space with its source. Thick implies it.
	CopiesClones bool
	// ReadOnly is set while the pool's storage rejects all writes, or all changes to its objects.
	// The pool then gets no new shares.
	ReadOnly bool
	// Lacks lists capabilities that the driver implements but this machine currently cannot
	// provide. An entry in Notes gives the reason.
	Lacks []cairn.Capability
	// Notes are messages for the operator, such as "snapshots with NFS and SMB are
	// rejected". Notes that require action start with cairn.WarningPrefix.
	Notes []string
}

// Layout specifies how a pool stores each replica on disk.
type Layout string

// Replica layouts. A directory or subvolume has a staging directory next to it (Object.Staging); a
// file system does not. A pool with LayoutDevice cannot store file shares.
const (
	LayoutDirectory  Layout = "directory"
	LayoutSubvolume  Layout = "subvolume"
	LayoutFileSystem Layout = "filesystem"
	LayoutDevice     Layout = "device"
)

// Enforcement specifies which layer rejects writes that would exceed a replica's size.
type Enforcement string

// The size is enforced either by a file system quota, or only by the exporter on the writes that it
// serves.
const (
	EnforcedByFileSystem Enforcement = "filesystem"
	EnforcedByExporter   Enforcement = "exporter"
)

// Object is the observed state of a replica on a pool.
type Object struct {
	ID    cairn.ReplicaID
	Epoch uint64
	Size  int64
	Ready bool
	// Format specifies whether the replica contains files or a block volume.
	Format cairn.Format
	// Label is the CreateSpec.Label that the replica was created with. It is empty if there was
	// none or the pool does not store labels.
	Label string
	// Sealed is set if the replica is read-only at the storage level. It is always false if the
	// pool does not implement Sealer.
	Sealed bool
	// WasActive is set if RoleRecorder.RecordActive was called in the replica's current Epoch.
	WasActive bool
	// Root is the directory or block device that an exporter serves. It is empty until the replica
	// is ready.
	Root string
	// Staging is a directory in which exporters prepare files. It is on the same file system as
	// Root and is never visible to clients.
	Staging string
	// Reverted is the target snapshot of the last completed revert, or "". It is for operators and
	// tests only. Clients may have written since that revert, so callers must not use it to decide
	// that a requested revert is done.
	Reverted cairn.SnapshotID
	// Source is the snapshot that the replica was cloned from, or "".
	Source cairn.SnapshotID
	// Tuning identifies the storage properties that were last applied to the replica from its share
	// type; see Tuner.Tuning. It is "" if the share type requested none.
	Tuning    string
	Snapshots []SnapshotObject // sorted by ID
	// LeftOut describes, for operators, the entries that the last received stream could not
	// transfer, such as sockets. It is empty if nothing was omitted.
	LeftOut string
	// Busy is set if a cancelled call is still running and may yet change the replica, for example
	// by creating a snapshot. It is always false if the pool's Stat waits for such calls.
	Busy bool
}

// RecoverySuffix ends the name of an entry in Object.Staging with which the next export finishes a change
// that a crash has interrupted. A pool that removes unfinished uploads should leave it.
const RecoverySuffix = ".recovery"

// FormatOf returns cairn.FormatBlock for a volume and cairn.FormatFiles for a file share.
func FormatOf(volume bool) cairn.Format {
	if volume {
		return cairn.FormatBlock
	}
	return cairn.FormatFiles
}

// SnapshotObject is the observed state of a snapshot on a pool.
type SnapshotObject struct {
	ID    cairn.SnapshotID
	Ready bool
	Root  string // path of the read-only data (but see LayeredPool); empty until Ready
	// Order increases with each snapshot taken or received on this replica, so newer contents have
	// a higher Order. It is not comparable between replicas.
	Order uint64
	// Detached is true if a revert to an older snapshot has left this one outside the history of
	// the live data, so that it cannot be the base of a stream of any later snapshot. Only a pool
	// with a linear history sets it.
	Detached bool
}

// CreateSpec holds the parameters for creating a replica.
type CreateSpec struct {
	ID    cairn.ReplicaID
	Epoch uint64
	Size  int64
	// Format defaults to cairn.FormatFiles. A cairn.FormatBlock replica is a file or device of
	// exactly Size bytes, and each snapshot keeps the size that the replica had when it was taken.
	// A pool without Info.Volumes rejects cairn.FormatBlock with cairn.ErrNotSupported.
	Format cairn.Format
	// Label identifies the data if the cluster's state lacks the replica. The pool only stores it.
	// A recovery of the cluster needs it to find such replicas.
	Label string
	// Specs holds the share type's driver-specific options (extra specs), such as zfs:thick. A
	// driver returns cairn.ErrInvalid for an unknown option with its own prefix.
	Specs map[string]string
	// Required is the result of PropertyReporter.RequiredProperties for the source of a clone or of
	// a full stream. Specs take precedence, and a driver ignores entries that it does not know.
	Required []string
	// Exclusive is set if only Cairn's own WebDAV or NBD server writes to the replica, and no node
	// will return to an older release. Those servers preserve shared data before they overwrite it,
	// so a pool may let snapshots share files or blocks with the live data.
	Exclusive bool
}

// Resizer is implemented by pools that can resize replicas. Resizing to the current size succeeds.
//
// Shrinking below the used size changes nothing and returns cairn.ErrDataLoss with the used size in
// the message. In a pool with Info.GrowsOnly, any shrinking returns cairn.ErrDataLoss. Shrinking a
// volume always returns cairn.ErrNotSupported.
type Resizer interface {
	Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error
}

// Tuner is implemented by pools whose replicas have properties that a share type can set through
// extra specs. Every call that creates a replica applies the properties. Tune applies them to a
// replica that was created without them.
type Tuner interface {
	// Tuning returns a string that identifies the properties that the extra specs request, or "" if
	// they request none. A replica with these properties reports the same string in Object.Tuning.
	Tuning(specs map[string]string) string
	// Tune applies the properties in spec to an existing replica. It moves no data and does not
	// interrupt clients. It leaves a required property that was deliberately set otherwise.
	Tune(ctx context.Context, spec CreateSpec) error
}

// Snapshotter is implemented by pools that can create and delete snapshots. Both methods are
// idempotent for a given snapshot ID.
type Snapshotter interface {
	CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (SnapshotObject, error)
	// DeleteSnapshot deletes a snapshot. It succeeds if the snapshot does not exist, and returns
	// cairn.ErrInUse while a clone depends on it.
	DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error
}

// SnapshotOpener is implemented by pools on which SnapshotObject.Root is readable only between
// OpenSnapshot and CloseSnapshot. Both methods are idempotent.
type SnapshotOpener interface {
	OpenSnapshot(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) error
	// CloseSnapshot undoes OpenSnapshot. It also succeeds if the snapshot does not exist or is
	// still being read.
	CloseSnapshot(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) error
}

// Reverter is implemented by pools that can roll a replica back to a snapshot. A revert is atomic:
// after a crash the replica has either its old data or the snapshot's. The replica must not be
// exported during the revert. All snapshots are retained. A volume ends up with the larger of its
// current size and the snapshot's size.
//
// Every successful call performs the revert, regardless of Object.Reverted, and also completes or
// cleans up an interrupted revert. The caller retries until a call succeeds. It must keep the
// replica unexported from the first call until it has recorded the revert as complete. Otherwise a
// client could write between two attempts, and the retry would destroy acknowledged writes.
type Reverter interface {
	Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error
}

// RevertSizer is implemented by pools whose Revert copies data.
type RevertSizer interface {
	// RevertSize returns how many bytes a Revert to the snapshot copies. It may walk the snapshot.
	RevertSize(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (int64, error)
	// CheckCopy returns cairn.ErrNoSpace if the pool currently lacks the space for a copy of the
	// given size. The check is cheap.
	CheckCopy(ctx context.Context, bytes int64) error
}

// Cloner is implemented by pools that can create a replica from a snapshot of another replica on
// the same pool. Clone is idempotent, like Create. The clone may be larger than the snapshot. If it
// is too small for the snapshot's data, Clone returns cairn.ErrDataLoss.
type Cloner interface {
	Clone(ctx context.Context, spec CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (Object, error)
}

// Adopter is implemented by pools that can import an unmanaged object as a replica, and release a
// replica from management without deleting its data.
type Adopter interface {
	// Adopt turns the unmanaged object with the given name into the replica that spec describes,
	// and keeps its data. Repeating a completed Adopt succeeds.
	//
	// It returns cairn.ErrNotFound if the object certainly does not exist, cairn.ErrExists if it is
	// marked as another replica, cairn.ErrDataLoss if it holds more than spec.Size bytes, and
	// cairn.ErrPrecondition if it is a volume smaller than spec.Size.
	Adopt(ctx context.Context, spec CreateSpec, name string) (Object, error)
	// Release removes the replica's ownership mark and leaves its data under name. It returns
	// cairn.ErrInUse while the replica has snapshots, and cairn.ErrExists if another object has the
	// name. Repeating a completed Release succeeds.
	Release(ctx context.Context, id cairn.ReplicaID, epoch uint64, name string) error
}

// SnapshotAdopter is implemented by pools that can import a snapshot that was taken outside of
// Cairn, and release a snapshot from management. A snapshot whose adoption or release is incomplete
// is listed as not ready. DeleteSnapshot releases such a snapshot instead of deleting it.
type SnapshotAdopter interface {
	// AdoptSnapshot turns the replica's unmanaged snapshot with the given name into the managed
	// snapshot snap. It returns cairn.ErrNotFound if the snapshot certainly does not exist, and
	// cairn.ErrExists if it already has an ownership mark. Repeating a completed call succeeds.
	AdoptSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error
	// ReleaseSnapshot removes the snapshot's ownership mark. An adopted snapshot gets its original
	// name back; any other snapshot gets the given name. It returns cairn.ErrExists if that name is
	// taken, and succeeds if the snapshot does not exist.
	ReleaseSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) error
}

// Surveyor is implemented by pools that can list unmanaged objects, which are candidates for
// adoption. Listing changes nothing.
type Surveyor interface {
	// Survey returns up to limit unmanaged objects whose Key is greater than after, sorted by Key.
	// If more is true, there may be further objects, and the caller passes the last Key as after.
	// Survey returns quickly, however much data the pool holds.
	Survey(ctx context.Context, after string, limit int) (found []Foreign, more bool, err error)
}

// Foreign describes an unmanaged object or snapshot, that is, one without Cairn's ownership mark.
// Adopter imports objects, and SnapshotAdopter imports snapshots.
type Foreign struct {
	Name string // name to pass to Adopt or AdoptSnapshot
	// Replica is the replica that an unmanaged snapshot belongs to. It is empty if the object is
	// not a snapshot.
	Replica cairn.ReplicaID
	Format  cairn.Format
	// Size is the size of a volume, or the used bytes of any other object. It is -1 if counting
	// would take too long.
	Size int64
	// Unfit is the reason why the object cannot be adopted in its current state, or "" if it can.
	Unfit string
}

// Key returns the sort and pagination key for Survey results.
func (f Foreign) Key() string {
	if f.Replica == "" {
		return f.Name
	}
	return string(f.Replica) + "@" + f.Name
}

// PageOf sorts all by Key and returns one page of it, as Surveyor.Survey specifies.
func PageOf(all []Foreign, after string, limit int) (found []Foreign, more bool) {
	slices.SortFunc(all, func(a, b Foreign) int { return strings.Compare(a.Key(), b.Key()) })
	all = slices.DeleteFunc(all, func(f Foreign) bool { return f.Key() <= after })
	return all[:min(limit, len(all))], len(all) > limit
}

// UsageReporter is implemented by pools that can report how many bytes a replica uses, excluding
// its snapshots.
type UsageReporter interface {
	Usage(ctx context.Context, id cairn.ReplicaID) (int64, error)
}

// CapabilitiesOf returns the sorted capabilities of a pool, derived from the interfaces that it
// implements.
func CapabilitiesOf(p Pool) []cairn.Capability {
	var caps []cairn.Capability
	add := func(ok bool, c cairn.Capability) {
		if ok {
			caps = append(caps, c)
		}
	}
	_, adopt := p.(Adopter)
	_, adoptSnapshot := p.(SnapshotAdopter)
	_, clone := p.(Cloner)
	_, resize := p.(Resizer)
	_, revert := p.(Reverter)
	_, snapshot := p.(Snapshotter)
	_, usage := p.(UsageReporter)
	_, groups := p.(GroupSnapshotter)
	_, sends := p.(Sender)
	_, receives := p.(Receiver)
	_, exchanges := p.(Exchanger)
	add(adopt, cairn.CapAdopt)
	add(adoptSnapshot, cairn.CapAdoptSnapshot)
	add(clone, cairn.CapClone)
	add(exchanges, cairn.CapExchange)
	add(groups, cairn.CapGroupSnapshot)
	add(sends && receives && snapshot && revert, cairn.CapReplicate)
	add(resize, cairn.CapResize)
	add(revert, cairn.CapRevert)
	add(snapshot, cairn.CapSnapshot)
	add(usage, cairn.CapUsage)
	return caps
}

// DiskChecker is implemented by pools on disks. Their other queries may succeed from a cache long
// after the disk has failed.
type DiskChecker interface {
	// CheckDisk returns an error unless the disk completes I/O now. A full pool passes.
	CheckDisk(ctx context.Context) error
}
