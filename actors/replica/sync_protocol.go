package replica

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// SyncPoint is an internal snapshot that the active replica creates for standbys to replicate. Its
// ID encodes all its fields, so listing the pool recovers it after a restart. Sync points of a
// share are ordered by epoch and then by sequence number, which the epoch's only active replica
// assigns.
type SyncPoint struct {
	Epoch uint64
	Seq   uint64
	// At is the creation time by the active node's clock, in milliseconds. It is used for display
	// and to compute lag.
	At time.Time
}

const syncPrefix = "sync-"

// ID returns "sync-<epoch>-<sequence>-<Unix milliseconds>". The numbers are fixed-width
// hexadecimal, so that IDs sort by age.
func (p SyncPoint) ID() cairn.SnapshotID {
	return cairn.SnapshotID(fmt.Sprintf("%s%08x-%08x-%012x", syncPrefix, p.Epoch, p.Seq, p.At.UnixMilli()))
}

// ParseSyncPoint parses the result of SyncPoint.ID. ok is false for any other snapshot ID.
func ParseSyncPoint(id cairn.SnapshotID) (p SyncPoint, ok bool) {
	rest, ok := strings.CutPrefix(string(id), syncPrefix)
	if !ok {
		return p, false
	}
	var numbers [3]uint64
	for i := range numbers { // fmt.Sscanf would be most of the cost of an idle standby.
		var field string
		var err error
		field, rest, _ = strings.Cut(rest, "-")
		if numbers[i], err = strconv.ParseUint(field, 16, 64); err != nil {
			return SyncPoint{}, false
		}
	}
	p.Epoch, p.Seq, p.At = numbers[0], numbers[1], time.UnixMilli(int64(numbers[2]))
	return p, p.ID() == id
}

// PullRequest is a standby's request to the active replica's node for the next snapshot.
type PullRequest struct {
	Share   cairn.ShareID
	Standby cairn.ReplicaID
	// Epoch is the standby's epoch in the cluster state. If the active replica's epoch differs, the
	// request fails with cairn.ErrStale.
	Epoch uint64
	// Have lists the standby's complete snapshots, including sync points, oldest first.
	Have []cairn.SnapshotID
	// Resume and Resuming are the token and the snapshot of a partly received stream, as returned
	// by Receiver.Partial.
	Resume   string
	Resuming cairn.SnapshotID
	// Version is the newest stream format that the standby's pool can read, as in drivers.SendSpec.
	Version int
}

// Offer is the active replica's response to a PullRequest. It describes the next snapshot that the
// standby lacks, if any.
type Offer struct {
	// Snapshot is the snapshot that the stream contains, or "" if the standby is up to date.
	Snapshot cairn.SnapshotID
	Base     cairn.SnapshotID // Base of an incremental stream; "" for a full stream.
	Resume   string           // Token from which the stream resumes; "" if it starts from the beginning.
	Size     int64            // Estimated size of the stream in bytes.
	// Last is true if Snapshot is the last one that the standby lacks. The Behind and Age fields
	// are valid only if Last is true or Snapshot is "".
	Last bool
	// Newest is the active replica's newest sync point. Age is its age at the time of the offer, by
	// the active node's clock. Behind estimates the bytes written since.
	Newest cairn.SnapshotID
	Age    time.Duration
	Behind int64
	Cut    time.Duration // Cut is how long it took to create the sync point in the Newest field, or 0 if unknown.
	// Keep lists the sync points that the standby must retain, so that it has a common base with
	// every other replica.
	Keep []cairn.SnapshotID
	// Required is the drivers.CreateSpec.Required of a full stream. Other offers have it once an hour.
	Required []string
}

// Puller fetches snapshots from the node of an active replica.
type Puller interface {
	// Pull sends one request. If the response offers a snapshot, Pull calls take with the stream,
	// which ends with io.EOF only if it is complete and intact. If the node is unreachable, the
	// error wraps cairn.ErrUnavailable, which implies nothing about the data.
	Pull(ctx context.Context, node cairn.NodeID, request PullRequest, take func(Offer, io.Reader) error) (Offer, error)
}

// SyncState is a standby's replication progress. Nodes keep it in memory and return it to queries;
// it is never written to the Raft log.
type SyncState struct {
	Replica cairn.ReplicaID
	Newest  cairn.SnapshotID // Newest complete sync point on the standby, or "".
	// AsOf is the latest time, by the standby's clock, at which the active replica's data is known
	// to have matched the standby's. It is the creation time of Newest, or later if nothing was
	// written since. It is zero if the standby has never been in sync.
	AsOf     time.Time
	Behind   int64 // Estimated bytes that the standby lacks.
	Received int64 // Bytes received in the running transfer.
	Total    int64 // Estimated size of the running transfer; 0 if none is running.
	// Pause estimates how long a planned promotion of this standby would pause clients. It is 0 if
	// not yet known.
	Pause time.Duration
	Error string
	// LeftOut describes data of the active replica that the standby's copy omits; see
	// drivers.Object.
	LeftOut string
	// Obstacle explains why the standby could not take over now, such as a full pool. It is "" if
	// no reason is known.
	Obstacle string
	// NewestEra is the newest era that an open mirror has stamped or settled, and otherwise 0.
	NewestEra uint64

	cost           takeoverCost
	deviceObstacle string // see checkStandbyDevice
}
