// Package model defines the history that a chaos run records: operations, acknowledgements and
// faults. It also has a sequential model of the legal API responses for each kind of resource. Both
// are plain values that depend on neither clients nor servers. The code that runs a real or
// simulated cluster fills in a History.
package model

import "time"

// Kind is the type of an operation, such as "share.create". The part before the dot selects the
// model that checks the operation.
type Kind string

// Operations on one project's shares and snapshots, which a few clients use concurrently. Mutations
// identify their target by ID. A mutation by name would not be atomic, because the server resolves
// the name before it builds the Raft command. The comment on each kind lists the Input fields that
// it uses.
const (
	CreateShare    Kind = "share.create" // uses Input.Name, Value and Size
	GetShare       Kind = "share.get"    // uses Input.Name or ID
	ListShares     Kind = "share.list"
	UpdateShare    Kind = "share.update"    // uses Input.ID and Value
	RenameShare    Kind = "share.rename"    // uses Input.ID and Name
	ResizeShare    Kind = "share.resize"    // uses Input.ID and Size
	DeleteShare    Kind = "share.delete"    // uses Input.ID
	CreateSnapshot Kind = "snapshot.create" // uses Input.ID (the share) and Name
	ListSnapshots  Kind = "snapshot.list"   // uses Input.ID (the share)
	DeleteSnapshot Kind = "snapshot.delete" // uses Input.ID (the snapshot)
)

// Operations on a set of named values, such as share types, a project's limits, unused join tokens,
// or a share's access rules. A removed entry may still be listed as Leaving for a while.
const (
	Put Kind = "set.put" // stores Value under Name; fails with Exists if the name has another value
	// Try stores Value under Name. Depending on the server version, it either overwrites a
	// different value or fails with Exists.
	Try Kind = "set.try"
	// Add takes a Name and stores the assigned ID as its value. It fails with Exists if the name is
	// in use.
	Add     Kind = "set.add"
	Set     Kind = "set.set" // stores Value under Name; never fails with Exists
	Get     Kind = "set.get" // reads the value of Name
	List    Kind = "set.list"
	Remove  Kind = "set.remove"  // removes Name; if ID is set, it must equal the value
	Replace Kind = "set.replace" // replaces the whole set with Items
)

// Other is the prefix of kinds that have no model. Such operations are recorded and only checked
// for unexpected errors.
const Other = "other."

// Outcome indicates whether the effect of an operation is known.
type Outcome string

// Possible outcomes of an operation.
const (
	Known   Outcome = "known"   // the server completed or rejected the operation
	Unknown Outcome = "unknown" // the operation may have taken effect, may do so later, or never
)

// Operation is one request and its response.
type Operation struct {
	Client   int
	Kind     Kind
	Resource string // operations on different resources are checked independently
	Call     time.Duration
	// Call and Return are relative to the start of the run. For an unknown outcome, Return is when
	// the client gave up.
	Return  time.Duration
	Input   Input
	Output  Output
	Outcome Outcome
}

// Input contains the arguments of a request. The Kind determines which fields are used.
type Input struct {
	ID    string
	Name  string
	Value string
	Size  int64
	Items []Item
}

// Output is the response to a request. Refusal is the text of a sentinel error, such as "not
// found", and guarantees that nothing changed.
type Output struct {
	Refusal string
	ID      string // ID of the created resource
	Items   []Item // returned resources; lists are sorted by name
}

// Item is a resource as the API returned it.
type Item struct {
	Name, ID, Value string
	Size            int64
	Epoch           uint64
	Leaving         bool // the resource is being deleted
}

// Protocols whose acknowledgements carry no epoch.
const (
	NFS  = "nfs"
	NBD  = "nbd"
	NVMe = "nvme"
)

// Ack describes a client's write of one test record that the server acknowledged. The checksum is
// unique among the acknowledged writes to Path.
type Ack struct {
	Share    string
	Path     string
	Record   uint64 // sequence number within the share
	Sum      string
	Protocol string // protocol of the write; see HasEpoch
	Node     string // node that committed the write; Node is "" and Epoch is 0 if the response omits them
	Epoch    uint64
	Call     time.Duration
	Return   time.Duration
}

// HasEpoch reports whether the acknowledgement should identify the committing node and epoch. Only
// WebDAV responses can carry them.
func (a Ack) HasEpoch() bool { return a.Protocol != NFS && a.Protocol != NBD && a.Protocol != NVMe }

// Hold is a lock that a client took on a file in a share.
type Hold struct {
	Share  string
	Path   string
	Call   time.Duration // when the lock was requested
	Return time.Duration
	// Broken describes how the lock was violated, for example that another client could save the
	// file. It is empty if the lock held.
	Broken string
	At     time.Duration // when the violation was observed
}

// Takeover is a change of a share's active replica.
type Takeover struct {
	Share   string
	From    uint64 // newest epoch with an acknowledged write before the active replica changed
	Planned bool
	// LeftBehind is the length of the period before the failover whose writes may be lost, as
	// reported by the cluster. It is 0 for a planned promotion.
	LeftBehind time.Duration
	// At is the last moment at which the old active replica can have accepted a write, relative to
	// the start of the run. For a failover, that is when its node was declared down, or the time
	// of the failover if only its pool has failed.
	At time.Duration
}

// WholeCluster is the target of a fault that affects all nodes.
const WholeCluster = "the cluster"

// Fault records one injected fault.
type Fault struct {
	Kind   string // name of the fault, such as "kill"
	Target string // affected node or link, such as "n1" or "n1->n2"
	From   time.Duration
	To     time.Duration // when the fault was healed
}

// History is everything that a run records.
type History struct {
	Operations []Operation
	Acks       []Ack
	Holds      []Hold
	Takeovers  []Takeover
	Faults     []Fault
	Volume     VolumeHistory // empty without a synchronous volume
	Mounts     MountHistory  // empty without a mirrored share
}
