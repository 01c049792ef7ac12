// Package mirror replicates a volume synchronously. The primary replica passes every change to its
// mirrors, and acknowledges it when all members have it.
//
// The cluster stores the primary and the members, and is consulted only when they change. The
// package depends on neither Raft nor a pool driver nor a block protocol. DESIGN.md has the
// invariants.
package mirror

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Store is the local data of one replica. It is safe for concurrent use.
type Store interface {
	block.Device
	// Prepare and IsPrepared let a caller overlap the disk waits of several changes. Write and
	// Zero prepare their range themselves.
	drivers.WriteHook
	// PrepareRanges prepares several ranges with one wait for the disk, if the pool can.
	PrepareRanges([]drivers.Range) error
	// DropCache makes reads return what the disk has. After a failed Flush, the cache may differ.
	DropCache() error
	// ReadDisk is like Read at the start of a block, but bypasses the page cache where it can.
	ReadDisk(p []byte, offset int64) error
	// Grow durably extends the volume with zeros.
	Grow(ctx context.Context, size int64) error
	// Snapshots lists the complete snapshots.
	Snapshots(ctx context.Context) ([]cairn.SnapshotID, error)
	// CreateSnapshot durably snapshots all completed changes. No change is in progress meanwhile.
	CreateSnapshot(ctx context.Context, id cairn.SnapshotID) error
	OpenSnapshot(ctx context.Context, id cairn.SnapshotID) (block.Snapshot, error)
}

// File stores a replica's metadata. It has MetadataSize bytes, and is not part of any snapshot.
type File interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
}

// Cluster is the primary's access to the replicated state and to other nodes.
type Cluster interface {
	// Claim starts a new term for the caller, and returns the set in that term. It fails unless the
	// caller is the volume's active replica.
	Claim(ctx context.Context) (Set, error)
	// Change proposes a change. It then returns the current set, even if the change was rejected.
	// After an error, the change may still be committed later.
	Change(ctx context.Context, c Change) (Set, error)
	// ChooseSuccessor returns the one of the replicas that should replace the primary. Their data is
	// safe. Only if isCutOff is true may it return "", because the primary's data then is too.
	ChooseSuccessor(replicas []cairn.ReplicaID, isCutOff bool) cairn.ReplicaID
	// Dial opens a stream to a replica's node, which passes it to Accept.
	Dial(ctx context.Context, peer Peer) (net.Conn, error)
}

// Set is the replicated state of one volume.
type Set struct {
	// Term increases whenever a primary starts or is replaced.
	Term uint64
	// Version increases with every change of the term, the members or the eligible replicas.
	Version uint64
	// StoredTerm is a term that all members and eligible replicas have stored.
	StoredTerm uint64
	// MinCopies is the number of members, including the primary, below which requests wait.
	MinCopies int
	// Losses counts how often acknowledged writes that were not flushed may have been lost.
	Losses uint64
	// NeedsRescan is set if the primary's data has changed without stamps, as in a revert.
	NeedsRescan bool
	// RevertedTo, if set with NeedsRescan, is the snapshot that the primary's data now equals.
	RevertedTo cairn.SnapshotID
	// Size is the most that hosts may use of the primary's store, or 0 for all of it.
	Size int64
	// Peers are the replicas other than the primary.
	Peers []Peer
	// Snapshots are the snapshots that all replicas should have, oldest first.
	Snapshots []cairn.SnapshotID
}

// Peer is a replica other than the primary.
type Peer struct {
	Replica  cairn.ReplicaID
	Node     cairn.NodeID
	IsMember bool
	// IsEligible is set for a former member without which nothing was acknowledged.
	IsEligible bool
	// WasMember is set for a former member whose data is neither lost nor about to be preserved.
	WasMember bool
	// IsReady is set if the replica exists, has no fault, and its node is up.
	IsReady bool
	// IsAdmissible is set if the cluster would accept the replica as a member.
	IsAdmissible bool
	// IsAsync is set for an asynchronous standby, which gets only snapshots and sync points.
	IsAsync bool
}

func (s *Set) peer(id cairn.ReplicaID) (Peer, bool) {
	i := slices.IndexFunc(s.Peers, func(p Peer) bool { return p.Replica == id })
	if i < 0 {
		return Peer{}, false
	}
	return s.Peers[i], true
}

// greeting returns the first message of a stream to a peer.
func (s *Set) greeting(peer Peer) hello {
	h := hello{Replica: peer.Replica, Term: s.Term}
	if peer.IsMember || peer.IsEligible {
		h.StoredTerm = s.StoredTerm
	}
	return h
}

// mirrors returns the members other than the primary.
func (s *Set) mirrors() (ids []cairn.ReplicaID) {
	for _, p := range s.Peers {
		if p.IsMember {
			ids = append(ids, p.Replica)
		}
	}
	return ids
}

// Change replaces a version of the set. The cluster rejects it if that version is not current.
type Change struct {
	Version uint64
	// Mirrors lists all members other than the primary.
	Mirrors []cairn.ReplicaID
	// Reason explains why members are ejected, or why the primary hands over.
	Reason string
	// Disqualify, if set, is a replica that stops being eligible.
	Disqualify cairn.ReplicaID
	// IsLoss increments Set.Losses.
	IsLoss bool
	// IsRescanned clears Set.NeedsRescan.
	IsRescanned bool
	// Successor, if set, becomes the primary. It must be a member or eligible. Only Version and
	// Reason apply then.
	Successor cairn.ReplicaID
}

// ErrStopped means that the primary has stopped. The outcome of a change is then unknown, and the
// host must repeat it at the next primary.
var ErrStopped = fmt.Errorf("the primary has stopped: %w", cairn.ErrStale)
