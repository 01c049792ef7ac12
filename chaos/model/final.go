package model

import "time"

// Final is the cluster state observed after all faults were healed.
type Final struct {
	States    []StateAt
	Transient []Transient
	Shares    []Contents
	Lists     []Listing
	Copies    []Copy
	Pools     []Pool
	Probes    []Probe
	Streams   []Stream
	Joins     []Join
	Groups    []GroupCut
	Mirrors   []Mirror
	// ShareMirrors are the replicas of the mirrored share.
	ShareMirrors []Mirror
}

// StateAt identifies one node's replicated state at a log index.
type StateAt struct {
	Node     string
	Index    uint64
	Digest   string
	Diverged bool // the node itself reports that its state differs from other nodes'
}

// Transient is a transitional state, observed after healing, that must end without intervention.
type Transient struct {
	Resource string
	State    string
	// how long the state lasted: from healing or its first observation until its last observation
	For time.Duration
}

// Contents is the final content of one share, as checksums by path.
type Contents struct {
	Share string
	Files map[string]string
	// Kept has the checksums of the files in the share's diverged snapshots, which preserve
	// unreplicated writes after a failover.
	Kept map[string]string
	// DiskLost is set if a disk with a replica was wiped during the run, which may have destroyed
	// diverged snapshots.
	DiskLost bool
}

// Listing is the result of listing the files of a share. The listing must succeed, because the
// cluster is idle and the share was just read successfully.
type Listing struct {
	Share string
	Fault string // error of the request; "" if the listing was complete
}

// Copy is one replica's instance of a snapshot that the API reported as available.
type Copy struct {
	Share, Snapshot, Node string
	Counts                bool   // whether the replica is active or in sync, and so must have the snapshot
	Sum                   string // checksum of the whole snapshot; "" if it is missing
}

// GroupCut lists the record numbers in all members of an available group snapshot. The records were
// written to the members round-robin, each only after the previous one was acknowledged.
type GroupCut struct {
	Snapshot string
	Records  []int64
}

// Pool lists the objects on one node's disk (Have) and those that the replicated state expects
// there (Want).
type Pool struct {
	Node       string
	Have, Want []string
}

// Probe is the result of one client's attempt to access one share.
type Probe struct {
	Share, Who  string
	Granted     string // granted access level: "rw", "ro" or ""
	Read, Write bool   // whether reading and writing succeeded
}

// Event is one entry of the cluster's event log.
type Event struct {
	Seq, Index uint64
	At         time.Duration // when the event occurred, by the leader's clock, relative to the start of the run
	Kind       string
	Project    string
	Resource   string
	Message    string
}

// Stream contains the events that one watcher received. After each reconnect, the watcher resumes
// from the last event.
type Stream struct {
	Watcher string
	After   uint64 // sequence number after which the watcher started
	Events  []Event
	Newest  uint64 // sequence number of the cluster's newest event when the watcher stopped
}

// Join is one machine's attempt to join with a token.
type Join struct {
	Token, Machine string
	Joined         bool
}
