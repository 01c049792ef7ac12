package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
)

// Restore re-creates a cluster on one machine from a backup and the existing pools. The other nodes
// then rejoin.
type Restore struct {
	Backup    *Backup
	Node      string // name of the node that this machine becomes
	DataDir   string // data directory to create; it must not belong to any node yet
	Advertise string // address at which other nodes will reach this machine
	Hosts     []string
	Now       time.Time
	Dial      Dial // connects to other nodes; nil uses the host's network
	Logger    *slog.Logger
}

// Run restores the cluster, or only runs the checks if dry is set. It fails while another node is
// running, because then at least part of the cluster still exists.
func (r *Restore) Run(ctx context.Context, dry bool) error {
	switch id, err := LoadIdentity(r.DataDir); {
	case err == nil:
		return fmt.Errorf("data directory %s: belongs to node %s of cluster %s; to restore, move it away first: %w", r.DataDir, id.Name, id.Cluster.Name, cairn.ErrExists)
	case !errors.Is(err, cairn.ErrNotFound):
		return err
	}
	node := r.Backup.View().NodeByName(r.Node)
	if node == nil {
		return fmt.Errorf("node %s: is not in the backup; it has: %s: %w", r.Node, strings.Join(r.Nodes(), ", "), cairn.ErrNotFound)
	}
	// Compute the generation number (incarnation) of the node's new data directory with the state
	// machine's formula, so that both agree.
	incarnation := max(r.Now.UnixNano(), node.Incarnation+1)
	restored, err := identity.Restore(node, incarnation, identity.Grant{
		Cluster: r.Backup.Cluster, AuthorityPEM: r.Backup.Authority, SignerPEM: r.Backup.Signer,
		GossipKey: r.Backup.GossipKey, ClusterKey: r.Backup.ClusterKey, Patience: r.Backup.Patience, Pools: r.formerPools(node),
	}, r.Hosts, r.Now)
	if err != nil {
		return err
	}
	if err := r.checkClusterDown(ctx, restored.Identity); err != nil || dry {
		return err
	}
	commands, err := r.initialCommands(node, restored.Admin)
	if err != nil {
		return err
	}
	return restored.Commit(r.DataDir, func(dir string) error {
		self := raft.Server{Suffrage: raft.Voter, ID: raftID(node.ID), Address: raftAddress(node.ID, r.Advertise)}
		return consensus.BootstrapFromSnapshot(dir, r.Backup.state.Snapshot(), r.Backup.Term, self, r.Logger, commands...)
	})
}

// Nodes returns the names of the nodes in the backup.
func (r *Restore) Nodes() (names []string) {
	for node := range r.Backup.View().Nodes() {
		names = append(names, node.Name)
	}
	return names
}

// formerPools returns the node's pools from the backup. The node must know them, so that it does
// not mistake an unmounted disk's empty directory for a new pool.
func (r *Restore) formerPools(node *cairn.Node) (pools []cairn.Pool) {
	for pool := range r.Backup.View().PoolsOf(node.ID) {
		pools = append(pools, *pool)
	}
	return pools
}

// initialCommands returns the first commands to apply after the restored state.
func (r *Restore) initialCommands(node *cairn.Node, admin cairn.User) (commands [][]byte, err error) {
	for _, c := range []fsm.Command{&fsm.RestoreState{Node: node.ID, Taken: r.Backup.At}, &fsm.CreateUser{User: admin}} {
		command := fsm.Encode(fsm.Meta{At: r.Now.UnixNano(), Actor: "node/" + string(node.ID)}, c)
		commands = append(commands, command)
	}
	return commands, nil
}

// checkClusterDown fails if any node of the old cluster still accepts connections, so that two
// clusters never run side by side.
func (r *Restore) checkClusterDown(ctx context.Context, id *Identity) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	dial := r.Dial
	if dial == nil {
		dial = dialTCP
	}
	var members []*probedMember
	for node := range r.Backup.View().Nodes() {
		members = append(members, &probedMember{Node: node})
	}
	var calls sync.WaitGroup
	for _, m := range members {
		calls.Go(func() { m.probeNode(ctx, id, dial) })
	}
	calls.Wait()
	if at := slices.IndexFunc(members, func(m *probedMember) bool { return m.hello != nil || m.probeErr != nil }); at >= 0 {
		return fmt.Errorf("node %s: takes connections at %s, so the cluster is not gone; this machine can join it again with `cairn node token create --name %s --rejoin`, or switch that node off: %w",
			members[at].Name, members[at].Address, r.Node, cairn.ErrPrecondition)
	}
	return nil
}
