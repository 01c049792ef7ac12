package cairn

import "slices"

// ShareServer is an NFS and SMB server with its own addresses in one subnet. It serves the shares
// that name it and whose active replica is on its node.
type ShareServer struct {
	ID      ShareServerID
	Project ProjectID
	// Name is the host name, and so the name of the machine account. It is unique in the cluster.
	Name    string
	Network ShareNetworkID
	Subnet  SubnetID
	// Addresses has one address with its prefix length for each IP version of the subnet. In a
	// Neutron subnet it is empty until the server has its first port.
	Addresses []string
	// Node is the node that should run the server. Holder is the only node that may answer its
	// addresses. They differ until the holder has stopped the server, or its lease has expired.
	Node, Holder NodeID
	// Failover is the policy of the server's shares. With FailoverAuto, no share leaves the server.
	Failover FailoverPolicy
	// Generation increases whenever a node has something new to do. Observed is the generation of
	// the holder's last report, or 0 if the holder has not reported yet.
	Generation, Observed uint64
	Fault                Fault // why the server does not work as its row specifies
	// SealedIdentity holds the server's machine secrets, encrypted with the cluster's key.
	SealedIdentity []byte
	// Managed means that an operator created the server or unmanaged its share. It never expires.
	Managed bool
	// UnusedSince is when the last share left the server, or 0 if it has shares.
	UnusedSince int64
	// Want is Absent while the server is being deleted. Released retains its machine account.
	Want        Presence
	Move        ServerMove // the newest move
	Annotations map[string]string
	CreatedAt   int64
	// Port is the ID of the Neutron port that reserves the address. A server in a Neutron subnet
	// does not run without one.
	Port string
}

// Ref returns a reference to the server.
func (s *ShareServer) Ref() Ref { return Ref{Kind: KindShareServer, ID: string(s.ID), Name: s.Name} }

// RunsOn reports whether the node may answer the server's addresses.
func (s *ShareServer) RunsOn(node NodeID) bool { return s.Node == node && s.Holder == node }

// ServerStatus summarizes the state of a share server.
type ServerStatus string

// The statuses of a share server. A server with an error is retried until it works.
const (
	ServerStarting ServerStatus = "starting"
	ServerActive   ServerStatus = "active"
	ServerUpdating ServerStatus = "updating" // It is applying changed security services.
	ServerError    ServerStatus = "error"
	ServerDeleting ServerStatus = "deleting"
)

// Status derives the server's status from its row.
func (s *ShareServer) Status() ServerStatus {
	switch {
	case s.Want != Present:
		return ServerDeleting
	case !s.Fault.Healthy():
		return ServerError
	case s.Observed == 0 || s.Holder != s.Node:
		return ServerStarting
	case s.Observed != s.Generation:
		return ServerUpdating
	}
	return ServerActive
}

// ServerMove records the move of a share server, with all its shares, to another node. The zero
// value means that the server never had one.
type ServerMove struct {
	ID             TaskID
	Source, Target NodeID
	State          TaskState
	Held           bool // The move waits for a cutover once the target has all data.
	Promoted       bool // The promotions of the shares have started.
	Fault          Fault
	StartedAt      int64
	EndedAt        int64
}

// Running reports whether the move is in progress.
func (m ServerMove) Running() bool { return m.State == TaskRunning }

// ShareServerSupport is what a node declares about the share servers that it can run.
type ShareServerSupport struct {
	Networks []PhysicalNetwork // sorted by name
	// MaxShares and MaxSize limit the number and total size of one server's shares. 0 is no limit.
	MaxShares, MaxSize int64
}

// PhysicalNetwork is a network that a node is connected to.
type PhysicalNetwork struct {
	Name  string
	Kinds []SegmentKind // the kinds of segment that the node can attach to
}

// Reaches reports whether the node can attach a share server to the segment.
func (s ShareServerSupport) Reaches(segment Segment) bool {
	return segment.Kind == SegmentNodes || slices.ContainsFunc(s.Networks, func(n PhysicalNetwork) bool {
		return n.Name == segment.Physical && slices.Contains(n.Kinds, segment.Kind)
	})
}
