package cluster

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Status is one node's view of the cluster. Fields that come from heartbeats are set only on the
// leader; see Member.Heard.
type Status struct {
	Node    cairn.NodeID // node that produced this status
	Leader  cairn.NodeID // ID of the leader; "" if none is known
	Term    uint64
	Applied uint64        // index of the newest log entry in this node's state
	Lease   time.Duration // remaining lease time of this node; zero or less means no lease
	// DiskWaiting is how long the current write to the local log has been pending.
	DiskWaiting time.Duration
	Members     []Member // all members of the cluster, sorted by node ID
}

// Member describes one node in a Status.
type Member struct {
	Node    *cairn.Node
	InRaft  bool
	Votes   bool
	Answers bool // gossip can reach the node; only a hint
	// Heard is true if the leader has received a heartbeat from the node in this term. The fields
	// below come from that heartbeat.
	Heard   bool
	Silent  time.Duration
	Skew    time.Duration // offset of the node's wall clock; positive means ahead of the leader
	LastLog uint64
	Applied uint64
	// Diverged is the log index at which the node's state first differed from the leader's in a
	// periodic comparison, or 0.
	Diverged  uint64
	Version   string // version of the node's binary
	LogError  string // error that prevents the node from writing its log, if any
	LeaseGood bool   // the node may hold a valid lease
}

// Status returns this node's view of the cluster without contacting other nodes.
func (n *Node) Status() Status { return n.StatusIn(n.View()) }

// StatusIn is like Status, for the nodes in v.
func (n *Node) StatusIn(v *fsm.View) Status {
	leader, _ := n.Leader()
	status := Status{
		Node: n.identity.Node, Leader: leader, Term: n.engine.Raft().CurrentTerm(), Applied: n.engine.Applied(),
		Lease: n.lease.Left(n.config.Clock()), DiskWaiting: n.engine.DiskWaiting(),
	}
	suffrage := make(map[raft.ServerID]raft.ServerSuffrage)
	for _, server := range n.engine.Servers() {
		suffrage[server.ID] = server.Suffrage
	}
	for node := range v.Nodes() {
		m := Member{Node: node}
		var vote raft.ServerSuffrage
		vote, m.InRaft = suffrage[raftID(node.ID)]
		m.Votes = m.InRaft && vote == raft.Voter
		_, m.Answers = n.gossip.Find(node.ID)
		if t := n.term.Load(); t != nil {
			var newest heartbeatReport
			newest, m.Silent, m.Heard = t.reports.latestReport(node.ID)
			m.Skew, m.LastLog, m.Applied, m.Diverged, m.Version = newest.skew, newest.lastLog, newest.applied, newest.diverged, newest.version
			m.LogError = newest.logError
			m.LeaseGood = m.Heard && node.State == cairn.NodeUp && m.Silent < n.config.Timing.Lease.TTL
		}
		status.Members = append(status.Members, m)
	}
	return status
}
