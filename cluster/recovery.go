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
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// Recovery takes a cluster on that has lost its quorum for good, from a node that is left and whose server is stopped. No machine can tell a node that is
// gone from one that it does not reach, so an operator says which ones are lost; what can be checked of that is.
type Recovery struct {
	Dial Dial // how other nodes are reached; of tests it is their own

	identity *Identity
	log      *consensus.Stopped
}

// NewRecovery opens the data directory of a node. While its server runs, that is cairn.ErrInUse.
func NewRecovery(dataDir string, logger *slog.Logger) (*Recovery, error) {
	id, err := LoadIdentity(dataDir)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(dataDir, "raft")
	if _, err := os.Stat(dir); err != nil { // opening it would make one
		return nil, fmt.Errorf("node %s: has no state to continue with: %w: %w", id.Name, err, cairn.ErrPrecondition)
	}
	log, err := consensus.OpenStopped(dir, logger)
	if err != nil {
		return nil, err
	}
	return &Recovery{identity: id, log: log, Dial: dialTCP}, nil
}

// Close ends it.
func (r *Recovery) Close() error { return r.log.Close() }

// View is the state that the cluster would go on with.
func (r *Recovery) View() *fsm.View { return r.log.View() }

// member is a node as the others see it.
type member struct {
	*cairn.Node
	votes, lost bool
	hello       *peerv1.HelloResponse // nil if it does not answer
	unclear     error                 // somebody takes connections at its address and does not say who it is
}

// Check finds the nodes that are lost, by their names, and refuses to go on without them while the cluster could still help itself, or another node has
// more to go on with.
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
	members := r.others(ctx, lost)
	return lost, errors.Join(r.mayGoOn(members), r.understood(members))
}

// others asks all other members, at once.
func (r *Recovery) others(ctx context.Context, lost []*cairn.Node) []member {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	var members []member
	for node := range r.View().Nodes() {
		if node.ID != r.identity.Node && !node.Lost {
			members = append(members, member{Node: node, votes: r.votes(node.ID), lost: slices.ContainsFunc(lost, func(n *cairn.Node) bool { return n.ID == node.ID })})
		}
	}
	var calls sync.WaitGroup
	for i := range members {
		calls.Go(func() {
			members[i].ask(ctx, r.identity, r.Dial)
		})
	}
	calls.Wait()
	return members
}

// ask finds out whether a node runs. Only one that cannot be connected to is silent: one that is paused, or whose certificate has expired, may go on.
func (m *member) ask(ctx context.Context, id *Identity, dial Dial) {
	var connected atomic.Bool
	answer, err := hello(ctx, id, func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		connected.Store(connected.Load() || err == nil)
		return conn, err
	}, m.Address)
	switch {
	case err == nil && answer.GetNodeId() == string(m.ID):
		m.hello = answer
	case err != nil && connected.Load():
		m.unclear = err
	}
}

func (r *Recovery) votes(id cairn.NodeID) bool {
	return slices.ContainsFunc(r.log.Servers(), func(s raft.Server) bool { return s.ID == raftID(id) && s.Suffrage == raft.Voter })
}

// mayGoOn is the decision. The nodes that are left must be too few to elect a leader, and none of them may have more in its log than this one.
func (r *Recovery) mayGoOn(members []member) error {
	voters, left := 0, 0
	if r.votes(r.identity.Node) {
		voters, left = 1, 1
	}
	var silent []string
	for _, m := range members {
		answers := m.hello != nil
		switch {
		case m.lost && answers:
			return fmt.Errorf("node %s: answers at %s, so it is not lost: %w", m.Name, m.Address, cairn.ErrPrecondition)
		case m.unclear != nil:
			return fmt.Errorf("node %s: may still run, because %s accepts connections; switch it off, or start its server if it is not lost: %w: %w", m.Name, m.Address, m.unclear, cairn.ErrPrecondition)
		case answers && m.hello.GetLeaderId() != "":
			return fmt.Errorf("node %s: has a leader, so the cluster has a quorum; start this node as usual: %w", m.Name, cairn.ErrPrecondition)
		case answers && r.behind(m.hello):
			return fmt.Errorf("node %s: has decisions that this node lacks; recover the cluster there: %w", m.Name, cairn.ErrPrecondition)
		case m.votes && !answers && !m.lost:
			silent = append(silent, m.Name)
		}
		if m.votes {
			voters++
		}
		if m.votes && !m.lost {
			left++
		}
	}
	if left > voters/2 {
		return fmt.Errorf("%d of %d voters are not lost, which is a quorum; start them, and they will elect a leader%s: %w", left, voters, unless(silent), cairn.ErrPrecondition)
	}
	if len(silent) > 0 {
		return fmt.Errorf("%s: does not answer; start its server, because it may have newer decisions than this node%s: %w", strings.Join(silent, ", "), unless(silent), cairn.ErrPrecondition)
	}
	return nil
}

// unless names what to add if nodes are gone, too.
func unless(silent []string) string {
	if len(silent) == 0 {
		return ""
	}
	return ", or add --lost " + strings.Join(silent, ",") + " if it is lost for good"
}

func (r *Recovery) behind(other *peerv1.HelloResponse) bool {
	last := r.log.Last
	return other.GetLastTerm() > last.Term || other.GetLastTerm() == last.Term && other.GetLastIndex() > last.Index
}

// understood refuses what a node that is left would not understand.
func (r *Recovery) understood(members []member) error {
	for _, m := range members {
		if needs := fsm.Version(&fsm.SetNodeState{Lost: true}); !m.lost && m.CommandVersion < needs {
			return fmt.Errorf("node %s: runs an older version that cannot continue without lost nodes; switch it off, and add --lost %[1]s: %w", m.Name, cairn.ErrUpgrade)
		}
	}
	return nil
}

// GoOn makes this node the only voter, and the others lost. It leads as soon as its server is started.
func (r *Recovery) GoOn(lost []*cairn.Node) error {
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
	var commands [][]byte
	meta := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(r.identity.Node)}
	for _, node := range lost {
		command := fsm.Encode(meta, &fsm.SetNodeState{Node: node.ID, State: cairn.NodeDown, Lost: true})
		commands = append(commands, command)
	}
	return r.log.GoOn(servers, commands...)
}
