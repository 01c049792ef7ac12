package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Recovery revives a cluster that has permanently lost its quorum. It runs on a surviving node
// whose server is stopped. A node cannot distinguish a destroyed peer from an unreachable one, so
// the operator names the lost nodes, and Recovery verifies that claim as far as possible.
type Recovery struct {
	Dial Dial // connects to other nodes; tests may replace it

	identity *Identity
	log      *consensus.OfflineLog
}

// NewRecovery opens a node's data directory. It returns cairn.ErrInUse while the node's server
// runs.
func NewRecovery(dataDir string, logger *slog.Logger) (*Recovery, error) {
	return NewRecoveryWithKey(dataDir, nil, logger)
}

// NewRecoveryWithKey is NewRecovery for a data directory that may be locked.
func NewRecoveryWithKey(dataDir string, key identity.Key, logger *slog.Logger) (*Recovery, error) {
	id, err := loadStorageIdentity(dataDir, key)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(dataDir, "raft")
	// Check that the directory exists, because opening the log would create it.
	if _, err := os.Stat(dir); err != nil {
		return nil, fmt.Errorf("node %s: has no state to continue with: %w: %w", id.Name, err, cairn.ErrPrecondition)
	}
	log, err := consensus.OpenOffline(dir, logger)
	if err != nil {
		return nil, err
	}
	return &Recovery{identity: id, log: log, Dial: dialTCP}, nil
}

// Close closes the node's Raft stores.
func (r *Recovery) Close() error { return r.log.Close() }

// View returns the state from which the recovered cluster would continue.
func (r *Recovery) View() *fsm.View { return r.log.View() }

// probedMember is another node and the result of probing it.
type probedMember struct {
	*cairn.Node
	isVoter, lost bool
	hello         *peerv1.HelloResponse // nil if the node does not respond
	probeErr      error                 // set if the address accepts connections but Hello fails
}

// Check resolves the names of the lost nodes and verifies that recovery is safe. It fails if the
// remaining nodes could still form a quorum, or if one of them has a newer log.
func (r *Recovery) Check(ctx context.Context, names []string) ([]*cairn.Node, error) {
	view := r.View()
	self := view.Node(r.identity.Node)
	if self == nil || self.Lost {
		return nil, fmt.Errorf("node %s: is no longer a member of cluster %s: %w", r.identity.Name, r.identity.Cluster.Name, cairn.ErrPrecondition)
	}
	var lost []*cairn.Node
	for _, name := range names {
		node := view.NodeByName(name)
		switch {
		case node == nil:
			return nil, fmt.Errorf("node %s: is not a member of the cluster: %w", name, cairn.ErrNotFound)
		case node.ID == self.ID:
			return nil, fmt.Errorf("node %s: is this node: %w", name, cairn.ErrInvalid)
		}
		lost = append(lost, node)
	}
	members := r.probeMembers(ctx, lost)
	return lost, errors.Join(r.checkRecoveryIsSafe(members), r.checkSurvivorVersions(members))
}

// probeMembers concurrently probes all other members that are not already marked lost.
func (r *Recovery) probeMembers(ctx context.Context, lost []*cairn.Node) []probedMember {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var members []probedMember
	for node := range r.View().Nodes() {
		if node.ID != r.identity.Node && !node.Lost {
			members = append(members, probedMember{Node: node, isVoter: r.isVoter(node.ID), lost: slices.ContainsFunc(lost, func(n *cairn.Node) bool { return n.ID == node.ID })})
		}
	}
	var calls sync.WaitGroup
	for i := range members {
		calls.Go(func() {
			members[i].probeNode(ctx, r.identity, r.Dial)
		})
	}
	calls.Wait()
	return members
}

// probeNode determines whether the node is running. Only a failed connection counts as absent,
// because a node that is paused or has an expired certificate may resume.
func (m *probedMember) probeNode(ctx context.Context, id *Identity, dial Dial) {
	var connected atomic.Bool
	response, err := sendHello(ctx, id, func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		connected.Store(connected.Load() || err == nil)
		return conn, err
	}, m.Address)
	switch {
	case err == nil && response.GetNodeId() == string(m.ID):
		m.hello = response
	case err != nil && connected.Load():
		m.probeErr = err
	}
}

func (r *Recovery) isVoter(id cairn.NodeID) bool {
	return slices.ContainsFunc(r.log.Servers(), func(s raft.Server) bool { return s.ID == raftID(id) && s.Suffrage == raft.Voter })
}

// checkRecoveryIsSafe verifies that the remaining nodes are too few to elect a leader, and that
// none of them has a newer log than this node.
func (r *Recovery) checkRecoveryIsSafe(members []probedMember) error {
	voters, remaining := 0, 0
	if r.isVoter(r.identity.Node) {
		voters, remaining = 1, 1
	}
	var silent []string
	for _, m := range members {
		responds := m.hello != nil
		switch {
		case m.lost && responds:
			return fmt.Errorf("node %s: answers at %s, so it is not lost: %w", m.Name, m.Address, cairn.ErrPrecondition)
		case m.probeErr != nil:
			return fmt.Errorf("node %s: may still run, because %s accepts connections; switch it off, or start its server if it is not lost: %w: %w", m.Name, m.Address, m.probeErr, cairn.ErrPrecondition)
		case responds && m.hello.GetLeaderId() != "":
			return fmt.Errorf("node %s: has a leader, so the cluster has a quorum; start this node as usual: %w", m.Name, cairn.ErrPrecondition)
		case responds && r.hasOlderLogThan(m.hello) && m.IsWitness:
			return fmt.Errorf("node %s: has decisions that this node lacks, but is a witness; to give them up, stop it and add --lost %[1]s: %w", m.Name, cairn.ErrPrecondition)
		case responds && r.hasOlderLogThan(m.hello):
			return fmt.Errorf("node %s: has decisions that this node lacks; recover the cluster there: %w", m.Name, cairn.ErrPrecondition)
		case m.isVoter && !responds && !m.lost:
			silent = append(silent, m.Name)
		}
		if m.isVoter {
			voters++
		}
		if m.isVoter && !m.lost {
			remaining++
		}
	}
	if remaining > voters/2 {
		return fmt.Errorf("%d of %d voters are not lost, which is a quorum; start them, and they will elect a leader%s: %w", remaining, voters, adviceToDeclareNodesLost(silent), cairn.ErrPrecondition)
	}
	if len(silent) > 0 {
		return fmt.Errorf("%s: does not answer; start its server, because it may have newer decisions than this node%s: %w", strings.Join(silent, ", "), adviceToDeclareNodesLost(silent), cairn.ErrPrecondition)
	}
	return nil
}

// adviceToDeclareNodesLost returns advice to declare the unresponsive nodes lost as well, or "" if
// there are none.
func adviceToDeclareNodesLost(silent []string) string {
	if len(silent) == 0 {
		return ""
	}
	return ", or add --lost " + strings.Join(silent, ",") + " if it is lost for good"
}

func (r *Recovery) hasOlderLogThan(other *peerv1.HelloResponse) bool {
	last := r.log.Last
	return other.GetLastTerm() > last.Term || other.GetLastTerm() == last.Term && other.GetLastIndex() > last.Index
}

// checkSurvivorVersions fails if a remaining node is too old to apply the command that marks nodes
// as lost.
func (r *Recovery) checkSurvivorVersions(members []probedMember) error {
	for _, m := range members {
		if needs := fsm.Version(&fsm.RecoverQuorum{}); !m.lost && m.CommandVersion < needs {
			return fmt.Errorf("node %s: runs an older version that cannot continue safely without lost nodes; switch it off, add --lost %[1]s, and rejoin it after an upgrade: %w", m.Name, cairn.ErrUpgrade)
		}
	}
	return nil
}

// ForceSingleVoter makes this node the only voter and marks the given nodes as lost. The node
// becomes leader as soon as its server starts.
func (r *Recovery) ForceSingleVoter(lost []*cairn.Node) error {
	var servers []raft.Server
	for _, s := range r.log.Servers() {
		if slices.ContainsFunc(lost, func(n *cairn.Node) bool { return raftID(n.ID) == s.ID }) {
			continue
		}
		s.Suffrage = raft.Nonvoter
		if s.ID == raftID(r.identity.Node) {
			s.Suffrage = raft.Voter
		}
		servers = append(servers, s)
	}
	command := &fsm.RecoverQuorum{}
	for _, node := range lost {
		command.Lost = append(command.Lost, node.ID)
	}
	meta := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(r.identity.Node)}
	return r.log.ForceConfiguration(servers, fsm.Encode(meta, command))
}
