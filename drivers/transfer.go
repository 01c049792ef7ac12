package drivers

import (
	"context"
	"io"

	"github.com/cairn-storage/cairn"
)

// GroupSnapshotter is implemented by pools that can atomically snapshot several of their replicas
// at one point in time.
type GroupSnapshotter interface {
	// CreateGroupSnapshot creates all of the snapshots or none. If all of them exist, it succeeds
	// and leaves them unchanged. If only some exist, it returns cairn.ErrExists, because the
	// missing ones would capture a different point in time.
	CreateGroupSnapshot(ctx context.Context, cuts []SnapshotRequest) error
}

// SnapshotRequest specifies one member of a group snapshot.
type SnapshotRequest struct {
	Replica  cairn.ReplicaID
	Epoch    uint64
	Snapshot cairn.SnapshotID
}

// Sealer is implemented by pools that can make a replica read-only at the storage level, below all
// exporters. Sealing is the last line of defense in fencing.
type Sealer interface {
	// Seal makes the replica read-only. Once it returns, writes fail even through files that are
	// already open. Like every change, it records the epoch. It succeeds if the replica is already
	// sealed or does not exist.
	Seal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error
	// Unseal makes a sealed (read-only) replica writable again. A replica starts writable if Create
	// made it, and sealed if Receive did.
	Unseal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error
}

// RoleRecorder is implemented by pools that can record which replica is active, for the case that
// the cluster state is lost. A seal does not show that, because fencing seals an active replica.
type RoleRecorder interface {
	// RecordActive durably sets Object.WasActive of a ready replica, until its epoch rises.
	RecordActive(ctx context.Context, id cairn.ReplicaID, epoch uint64) error
}

// PropertyReporter is implemented by pools on which the behavior of files depends on properties
// that neither a stream nor a clone includes.
type PropertyReporter interface {
	// RequiredProperties returns the value of CreateSpec.Required for copies of a replica. It may
	// run concurrently with other calls.
	RequiredProperties(ctx context.Context, id cairn.ReplicaID) ([]string, error)
}

// Sender is implemented by pools that can write a snapshot as a replication stream. The stream is
// for a Receiver of the same driver or, with SendSpec.Exchange, of another driver.
type Sender interface {
	// Send writes the stream that spec describes to w. While Send runs, deleting the snapshot fails
	// with cairn.ErrInUse. If spec.Base is certainly no longer usable, Send returns
	// cairn.ErrNotFound before it writes anything; the receiver then needs a full stream or another
	// base. Send changes nothing that Stat reports.
	Send(ctx context.Context, id cairn.ReplicaID, spec SendSpec, w io.Writer) error
	// SendSize estimates the bytes that Send would write.
	SendSize(ctx context.Context, id cairn.ReplicaID, spec SendSpec) (int64, error)
	// Changed estimates the bytes written to the replica since the given ready snapshot. It returns
	// 0 only if certainly nothing has changed, and a positive number if in doubt. It must be cheap,
	// because it is called every few seconds.
	Changed(ctx context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error)
}

// SendSpec describes a replication stream to send.
type SendSpec struct {
	// Snapshot is the snapshot to send.
	Snapshot cairn.SnapshotID
	// Base is the base snapshot of an incremental stream, which the receiver must have. Empty
	// requests a full stream. The sender may have deleted the base if it retained enough of it,
	// such as a ZFS bookmark.
	Base cairn.SnapshotID
	// Resume is the resume token from Receiver.Partial, or "". With a token, the stream continues
	// where the previous one was interrupted.
	Resume string
	// Version is the newest stream format that the receiver can read (see StreamVersion); 0 means 1.
	// The sender never uses a newer format.
	Version int
	// Exchange is set if the receiver uses a different driver. Both pools must then implement
	// Exchanger.
	Exchange bool
}

// Versioner is implemented by receivers whose stream format has more than one version.
type Versioner interface {
	// StreamVersion returns the newest stream format that the pool can read. The pool also reads
	// all older formats.
	StreamVersion() int
}

// StreamVersion returns the newest stream format that pool p can read, which is 1 unless p
// implements Versioner.
func StreamVersion(p any) int {
	if v, ok := p.(Versioner); ok {
		return v.StreamVersion()
	}
	return 1
}

// Exchanger is implemented by pools that can also send and receive the driver-independent stream
// format of package archive.
type Exchanger interface {
	Sender
	Receiver
	// ExchangeVersion returns the newest version of the archive format that the pool can read.
	ExchangeVersion() int
}

// Receiver is implemented by pools that can create and update replicas from a Sender's streams.
type Receiver interface {
	// Receive reads one stream to its end. On success, the snapshot is ready, durable and equal to
	// the sender's, except for the entries in Object.LeftOut. The replica's live data either equals
	// the snapshot already or needs a Revert, whichever is cheaper for the driver; Sender.Changed
	// reports which. Until Receive succeeds, the replica and its snapshots are unchanged, apart
	// from the state that Partial reports.
	//
	// A full stream (empty Base) creates the replica, which must be absent, not ready, or left by
	// an interrupted Receive. An incremental stream requires Base to be ready on this pool. Receive
	// never rolls data back: it returns cairn.ErrPrecondition if the stream would overwrite data
	// that has changed since Base.
	//
	// If the snapshot is already ready, Receive succeeds without reading. A truncated or corrupt
	// stream is an error; a driver that can resume keeps the data received so far.
	Receive(ctx context.Context, spec ReceiveSpec, r io.Reader) error
	// Partial returns the resume token of an interrupted Receive and the snapshot that was being
	// received. Both are empty if there is nothing to resume.
	Partial(ctx context.Context, id cairn.ReplicaID) (token string, snap cairn.SnapshotID, err error)
	// Abandon discards the partial data of an interrupted Receive. It succeeds if there is none.
	Abandon(ctx context.Context, id cairn.ReplicaID, epoch uint64) error
}

// ReceiveSpec describes the replica and the snapshot that a stream is received into.
type ReceiveSpec struct {
	CreateSpec // parameters of the destination replica
	Snapshot   cairn.SnapshotID
	Base       cairn.SnapshotID // base of an incremental stream; empty for a full stream
	Exchange   bool             // the sender uses a different driver
	Estimate   int64            // stream size from Sender.SendSize; 0 if unknown
}
