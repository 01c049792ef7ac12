package consensus

import (
	"log/slog"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/fsm"
)

// Config configures an Engine. A zero Timing means DefaultTiming.
type Config struct {
	Dir string // directory for the engine's exclusive use
	ID  raft.ServerID
	// Streams creates the stream layer for each Raft instance. The layer's address is the node's
	// address. Closing the layer must not close the shared port.
	Streams func() raft.StreamLayer
	Machine *fsm.Machine
	Timing  Timing
	// Clock is a monotonic clock that includes suspend time. It timestamps the proof of leadership.
	Clock func() time.Duration
	// IsUnfit, if set, reports whether other nodes should get a head start in an election.
	IsUnfit func() bool
	// IsWitness makes the node stand for election only against voters whose logs are older.
	IsWitness bool
	// Middleware, if set, wraps the log store for fault injection and measurement. The wrappers of
	// package guard are applied on top of it.
	Middleware func(raft.LogStore) raft.LogStore
	Logger     *slog.Logger
}

// Timing holds all Raft durations and thresholds, so that tests can shorten them. It must be the
// same on all nodes.
type Timing struct {
	// Heartbeat is how long a follower waits for the leader before it starts an election, and how
	// long a candidate waits for votes.
	Heartbeat time.Duration
	// Commit is how soon a follower learns of a commit if it missed the message from
	// broadcastCommit. An idle leader sends each node a message at this interval.
	Commit time.Duration
	// DiskLimit is how long a local write may take before the leader stops sending heartbeats.
	DiskLimit time.Duration
	// RPC is the timeout for one call to a peer. For a snapshot transfer, the timeout applies per
	// 256 KiB.
	RPC time.Duration
	// Read is the timeout for one round of leadership confirmation. Callers' deadlines may be
	// shorter.
	Read time.Duration
	// Stop is the timeout for stopping a Raft instance. An instance with a hung disk never stops.
	Stop time.Duration
	// SnapshotEvery is the number of commands between snapshots. SnapshotCheck is the interval at
	// which that number is checked.
	SnapshotEvery uint64
	SnapshotCheck time.Duration
	// TrailingLogs is the number of entries retained after a snapshot, so that a briefly absent
	// follower needs no snapshot.
	TrailingLogs uint64
}

// DefaultTiming returns the timing for nodes on one local network.
func DefaultTiming() Timing {
	return Timing{
		Heartbeat:     300 * time.Millisecond,
		Commit:        100 * time.Millisecond,
		DiskLimit:     time.Second,
		RPC:           3 * time.Second,
		Read:          2 * time.Second,
		Stop:          10 * time.Second,
		SnapshotEvery: 65_536,
		SnapshotCheck: 2 * time.Minute,
		TrailingLogs:  10_240,
	}
}

// maxAppendEntries is the maximum number of entries in a message to a lagging follower. With
// entries of the maximum size the message has 8 MiB, which even a slow network carries within
// Timing.RPC. Raft also uses it to limit its write batches, although only a few entries are in
// flight at a time.
//
// Raft's BatchApplyCh option stays off. It gains a few percent with 128 callers, but it would leave
// callers waiting when the engine stops.
const maxAppendEntries = 64

func (c *Config) raftConfig(notify chan<- bool) *raft.Config {
	config := raft.DefaultConfig()
	config.LocalID = c.ID
	config.Logger = Logger(c.Logger)
	config.HeartbeatTimeout = c.Timing.Heartbeat
	config.ElectionTimeout = c.Timing.Heartbeat
	// Let the leader step down no sooner than followers would start an election. With half this
	// timeout, a leader on a CPU-starved machine steps down every half minute although no follower
	// has timed out. Neither node leases nor reads rely on this timeout; see confirmLeadership.
	config.LeaderLeaseTimeout = c.Timing.Heartbeat
	config.CommitTimeout = c.Timing.Commit
	config.MaxAppendEntries = maxAppendEntries
	config.SnapshotThreshold = c.Timing.SnapshotEvery
	config.SnapshotInterval = c.Timing.SnapshotCheck
	config.TrailingLogs = c.Timing.TrailingLogs
	config.NoLegacyTelemetry = true
	// Keep Raft running after this node is removed, because package cluster stops the node once it
	// learns of the removal.
	config.ShutdownOnRemove = false
	config.NotifyCh = notify
	return config
}
