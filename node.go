package cairn

import "slices"

// Node is a machine in the cluster.
type Node struct {
	ID          NodeID
	Name        string
	Address     string // host:port for gRPC, Raft and replication traffic.
	HTTPAddress string // host:port for HTTP (WebDAV, metrics).
	Zone        string
	Labels      map[string]string
	State       NodeState
	Draining    bool
	// CommandVersion is the highest version of the state machine commands that the node supports.
	CommandVersion uint32
	JoinedAt       int64
	// Lost is true if the cluster declared the node permanently lost and continued without it. The
	// cluster then rejects the node's data directory, but the node may rejoin with a new one.
	Lost bool `since:"3"`
	// Incarnation distinguishes successive data directories of a node. It starts at 0 and increases
	// when the node moves or is declared lost. The cluster rejects certificates of earlier ones.
	Incarnation int64 `since:"3"`
	// DownAt is when the node was declared down. It is 0 if the node is up or the time is unknown.
	DownAt int64 `since:"8"`
	// ShareServers is the zero value if the node runs no share servers.
	ShareServers ShareServerSupport `json:",omitzero" since:"8"`
	// DuplicateAddress is the address of the last rejected copy since the node registered.
	DuplicateAddress string `json:",omitzero" since:"9"`
	// Network is the zero value if no fault is known. A registration clears blame.
	Network NetworkFault `json:",omitzero" since:"9"`
	// MaintenanceUntil is when the node's maintenance window expires, or 0 if it has none. Its
	// replicas are not rebuilt during the window.
	MaintenanceUntil int64 `json:",omitzero" since:"9"`
	// RegisteredAt is when the node last registered again, which it does at each start.
	RegisteredAt int64 `json:",omitzero" since:"9"`
	// IsStopping is true from the start of a clean stop until the node registers again.
	IsStopping bool `json:",omitzero" since:"10"`
	// IsRetiring is set with Draining if the node's standbys must leave too.
	IsRetiring bool `json:",omitzero" since:"10"`
	// IsWitness is true if the node only votes. It has no pool and no keys, and serves no client. It
	// never changes, and a cluster has at most one witness.
	IsWitness bool `json:",omitzero" since:"11"`
	// Second is the zero value if the node has had no address in the second network.
	Second SecondInterfaces `json:",omitzero" since:"11"`
	// Paths is the zero value if both networks work, or if there is only one.
	Paths PathFaults `json:",omitzero" since:"11"`
	// RecoveryKey is the public part of the key that opens the node's data directory. It is empty
	// until the node has reported that it is locked.
	RecoveryKey string `json:",omitzero" since:"11"`
	// Portal is the IP address and port at which multipath hosts have last been served, or "".
	Portal string `json:",omitzero" since:"11"`
}

// NetworkFault lists the peers with which a running node cannot exchange messages.
type NetworkFault struct {
	Peers []NodeID
	// IsBlamed is true if the fault is the node's, because these peers still reach each other.
	// Otherwise each link is broken, and only one of its ends lists it.
	IsBlamed bool
	Since    int64
}

// Equal reports whether two faults are the same, apart from when they started.
func (f NetworkFault) Equal(other NetworkFault) bool {
	return f.IsBlamed == other.IsBlamed && slices.Equal(f.Peers, other.Peers)
}

// Ref returns a reference to the node.
func (n *Node) Ref() Ref { return Ref{Kind: KindNode, ID: string(n.ID), Name: n.Name} }

// NodeState is the liveness of a node. The leader determines it and commits it to the Raft log. It
// is never inferred from gossip.
type NodeState string

// The node states. A node is up as long as it renews its lease.
const (
	NodeUp   NodeState = "up"
	NodeDown NodeState = "down"
)
