package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
)

// The node records in the replicated state define membership. Adding, moving or removing a node
// first commits the change to its record. The leader then updates Raft's configuration to match,
// immediately or after a crash.

func raftID(id cairn.NodeID) raft.ServerID { return raft.ServerID(id) }

// configChange is one step that makes Raft's configuration match the node records in the replicated
// state.
type configChange struct {
	kind    configChangeKind
	id      raft.ServerID
	address raft.ServerAddress
}

type configChangeKind string

const (
	changeAddOrUpdate configChangeKind = "place"  // add the node as a non-voter, or update its address
	changeRemove      configChangeKind = "remove" // remove the node from the configuration
	// changeTransferLeadership transfers leadership, so that the next leader removes this node.
	changeTransferLeadership configChangeKind = "handover"
)

// planConfigChanges returns the changes that make Raft's configuration match the given node
// records. It returns none if nodes is empty, because the cluster is then not initialised yet.
func planConfigChanges(self cairn.NodeID, servers []raft.Server, nodes []*cairn.Node) []configChange {
	if len(nodes) == 0 {
		return nil
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(node *cairn.Node) bool { return node.Lost })
	var changes []configChange
	rows := make(map[raft.ServerID]raft.ServerAddress)
	for _, node := range nodes {
		rows[raftID(node.ID)] = raftAddress(node.ID, node.Address)
	}
	configured := make(map[raft.ServerID]raft.ServerAddress)
	for _, server := range servers {
		configured[server.ID] = server.Address
		if _, member := rows[server.ID]; member {
			continue
		}
		kind := changeRemove
		if server.ID == raftID(self) {
			kind = changeTransferLeadership
		}
		changes = append(changes, configChange{kind: kind, id: server.ID})
	}
	for _, node := range nodes {
		if id := raftID(node.ID); configured[id] != rows[id] {
			changes = append(changes, configChange{kind: changeAddOrUpdate, id: id, address: rows[id]})
		}
	}
	return changes
}

// reconcileMembership keeps Raft's configuration in line with the node records in the replicated
// state. It runs periodically and when woken.
func (t *term) reconcileMembership(ctx context.Context) {
	ticker := time.NewTicker(t.node.config.Timing.Pilot)
	defer ticker.Stop()
	for {
		var nodes []*cairn.Node
		for node := range t.node.View().Nodes() {
			nodes = append(nodes, node)
		}
		for _, c := range planConfigChanges(t.node.identity.Node, t.node.engine.Servers(), nodes) {
			if err := t.applyConfigChange(ctx, c); err != nil && ctx.Err() == nil {
				t.node.config.Logger.Warn("membership: "+string(c.kind), "node", t.node.nodeName(cairn.NodeID(c.id)), "error", err)
			}
		}
		select {
		case <-t.wake:
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

func (t *term) applyConfigChange(ctx context.Context, c configChange) error {
	ctx, cancel := context.WithTimeout(ctx, t.node.config.Timing.Call)
	defer cancel()
	switch c.kind {
	case changeAddOrUpdate:
		// AddNonvoter does not demote an existing voter.
		return awaitFuture(ctx, t.raft.AddNonvoter(c.id, c.address, 0, t.node.config.Timing.Call))
	case changeRemove:
		return awaitFuture(ctx, t.raft.RemoveServer(c.id, 0, t.node.config.Timing.Call))
	default:
		return t.node.TransferLeadership(ctx, "")
	}
}

// awaitFuture waits for a Raft future until ctx is done. An abandoned future resolves when the Raft
// instance stops.
func awaitFuture(ctx context.Context, future raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- future.Error() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (t *term) wakeMembershipLoop() {
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

// isAdmittedMember reports whether peer may connect as a member. The replicated state or Raft's
// configuration must list the peer, and its certificate must not predate a loss of its data
// directory. Unknown peers are also admitted while the local state is stale, because a node that
// was offline may not know its new leader yet.
func (n *Node) isAdmittedMember(peer identity.Subject) bool {
	id := cairn.NodeID(peer.Name)
	if n.rejectLostNodeCert(peer) != nil {
		return false
	}
	if n.View().Node(id) != nil || n.isInRaftConfig(id) {
		return true
	}
	current := n.engine.Leading() || time.Since(n.engine.Raft().LastContact()) < 2*n.config.Timing.Raft.Heartbeat
	return !current || n.View().Cluster() == nil
}

// rejectLostNodeCert rejects a certificate that was issued before its node moved or was declared
// lost. It compares incarnations, the generation numbers of a node's data directory.
// A newer one is accepted, because the local state may lag.
func (n *Node) rejectLostNodeCert(peer identity.Subject) error {
	if row := n.View().Node(cairn.NodeID(peer.Name)); row != nil && peer.Incarnation < row.Incarnation {
		return fmt.Errorf("node %s: has moved or was declared lost, and the cluster has gone on without this data directory: %w", row.Name, cairn.ErrDenied)
	}
	return nil
}

// watchMembers reacts to membership changes in the replicated state. It closes connections to
// removed nodes, and stops this node if it was removed.
func (n *Node) watchMembers() {
	changed := make(chan struct{}, 1)
	cancel := n.machine.Subscribe(func(changes []fsm.Change) {
		for _, c := range changes {
			if c.Table == fsm.TableDivergence {
				n.config.Logger.Error("state: differs from the leader's; drain this node, remove it and let it join again", "entry", c.Key)
			}
		}
		isNodeChange := func(c fsm.Change) bool { return c.Table == fsm.TableNodes }
		// A nil list of changes means that the whole state was replaced.
		if changes == nil || slices.ContainsFunc(changes, isNodeChange) {
			select {
			case changed <- struct{}{}:
			default:
			}
		}
	})
	defer cancel()
	known := make(map[cairn.NodeID]*cairn.Node)
	for {
		now := make(map[cairn.NodeID]*cairn.Node)
		for node := range n.View().Nodes() {
			now[node.ID] = node
			if old := known[node.ID]; node.Lost || old != nil && old.Incarnation != node.Incarnation {
				n.peers.closeConn(node.ID)
			}
		}
		for id := range known {
			if now[id] == nil {
				n.peers.closeConn(id)
			}
		}
		if len(known) > 0 {
			n.raftPort.disconnectNonMembers()
		}
		switch {
		case now[n.identity.Node] != nil:
			n.life.registered.Store(true)
		case known[n.identity.Node] != nil:
			n.stopAsRemoved()
		}
		known = now
		select {
		case <-changed:
		case <-n.life.ctx.Done():
			return
		}
	}
}

func (n *Node) subject() identity.Subject {
	subject := memberSubject(n.identity.Node, n.identity.IsWitness)
	subject.Incarnation = n.identity.Incarnation()
	return subject
}

func (n *Node) removedError() error {
	return fmt.Errorf("node %s: was removed from cluster %s, or another machine has replaced it; to join again it needs a new token and an empty data directory: %w",
		n.identity.Name, n.identity.Cluster.Name, cairn.ErrDenied)
}

func (n *Node) isInRaftConfig(id cairn.NodeID) bool {
	for _, server := range n.engine.Servers() {
		if server.ID == raftID(id) {
			return true
		}
	}
	return false
}

// notLeaderError returns a cairn.ErrUnavailable that names the current leader, if there is one.
func (n *Node) notLeaderError() error {
	leader, address := n.Leader()
	if leader == "" {
		return n.noLeaderError()
	}
	return fmt.Errorf("node %s: is not the leader; the leader is %s at %s: %w", n.identity.Name, n.nodeName(leader), address, cairn.ErrUnavailable)
}

// TransferLeadership transfers leadership to the given voter, or to the most up-to-date one if to
// is "". It returns cairn.ErrUnavailable if this node is not the leader or the target did not take
// over. After a failed transfer, this node still leads or an election follows. The target is never
// the witness.
func (n *Node) TransferLeadership(ctx context.Context, to cairn.NodeID) error {
	switch view := n.View(); {
	case view.IsWitness(to):
		return fmt.Errorf("node %s: is a witness, so it cannot lead: %w", n.nodeName(to), cairn.ErrPrecondition)
	case to == "" && view.Witness() != nil && n.engine.Leading(): // Raft might choose the witness.
		successors := n.respondingStorageVoters()
		if len(successors) == 0 {
			return fmt.Errorf("leadership: no other storage node votes and responds: %w", cairn.ErrUnavailable)
		}
		to = successors[0]
	}
	return n.transferLeadership(ctx, to)
}

func (n *Node) transferLeadership(ctx context.Context, to cairn.NodeID) error {
	ctx, cancel := withDefaultTimeout(ctx, n.config.Timing.Call)
	defer cancel()
	if !n.engine.Leading() {
		return n.notLeaderError()
	}
	// A second transfer while the first is still being cleaned up leaves Raft's transfer flag set
	// forever.
	if !n.life.transfer.TryLock() {
		return fmt.Errorf("leadership: is already being transferred: %w", cairn.ErrBusy)
	}
	defer n.life.transfer.Unlock()
	var server *raft.Server // nil lets Raft choose the target.
	if to != "" {
		found, err := n.findLeaderTransferTarget(to)
		if err != nil {
			return err
		}
		server = &found
	}
	if err := n.engine.TransferLeadership(ctx, server); err != nil {
		return fmt.Errorf("leadership: %w: %w", err, cairn.ErrUnavailable)
	}
	return nil
}

// findLeaderTransferTarget returns the node's entry in Raft's configuration, provided that it is
// another voter.
func (n *Node) findLeaderTransferTarget(id cairn.NodeID) (raft.Server, error) {
	for _, server := range n.engine.Servers() {
		switch {
		case server.ID != raftID(id):
		case server.Suffrage != raft.Voter:
			return server, fmt.Errorf("node %s: does not vote, so it cannot lead: %w", n.nodeName(id), cairn.ErrPrecondition)
		case id == n.identity.Node:
			return server, fmt.Errorf("node %s: is already the leader: %w", n.nodeName(id), cairn.ErrPrecondition)
		default:
			return server, nil
		}
	}
	return raft.Server{}, fmt.Errorf("node %s: is not a member: %w", id, cairn.ErrNotFound)
}

// nodeAddresses returns a node's possible addresses, the most likely first. They are only hints:
// the TLS handshake verifies the node's identity.
func (n *Node) nodeAddresses(id cairn.NodeID) []string {
	var addresses []string
	add := func(address string) {
		if address != "" && !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	if node := n.View().Node(id); node != nil {
		add(node.Address)
	}
	for _, server := range n.engine.Servers() {
		if server.ID == raftID(id) {
			_, hostPort := splitRaftAddress(server.Address)
			add(hostPort)
		}
	}
	if m, ok := n.gossip.Find(id); ok {
		add(m.Address)
	}
	if leader, address := n.Leader(); leader == id {
		add(address)
	}
	return addresses
}

// isPermanentError reports whether err is a rejection that a retry cannot change.
func isPermanentError(err error) bool {
	return errors.Is(err, cairn.ErrDenied) || errors.Is(err, cairn.ErrPrecondition) || errors.Is(err, cairn.ErrInvalid) || errors.Is(err, cairn.ErrExists)
}
