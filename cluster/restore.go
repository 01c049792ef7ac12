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

// Restore makes a cluster anew on one machine, from a backup and the pools that are there. The other nodes join again.
type Restore struct {
	Backup    *Backup
	Node      string // that this machine is
	DataDir   string // that belongs to nobody
	Advertise string // where the others will reach this machine
	Hosts     []string
	Now       time.Time
	Dial      Dial // how other nodes are reached; nil is as usual
	Logger    *slog.Logger
}

// Run restores the cluster, or only checks that it can if dry. It refuses while another node runs: the cluster is there then, or part of it.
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
	incarnation := max(r.Now.UnixNano(), node.Incarnation+1) // as the state machine will have it
	remade, err := identity.Remake(node, incarnation, identity.Grant{
		Cluster: r.Backup.Cluster, AuthorityPEM: r.Backup.Authority, SignerPEM: r.Backup.Signer,
		GossipKey: r.Backup.GossipKey, ClusterKey: r.Backup.ClusterKey, Patience: r.Backup.Patience, Pools: r.pools(node),
	}, r.Hosts, r.Now)
	if err != nil {
		return err
	}
	if err := r.alone(ctx, remade.Identity); err != nil || dry {
		return err
	}
	commands, err := r.commands(node, remade.Admin)
	if err != nil {
		return err
	}
	return remade.Commit(r.DataDir, func(dir string) error {
		self := raft.Server{Suffrage: raft.Voter, ID: raftID(node.ID), Address: raftAddress(node.ID, r.Advertise)}
		return consensus.Begin(dir, r.Backup.state.Snapshot(), r.Backup.Term, self, r.Logger, commands...)
	})
}

// Nodes are the names of the nodes in the backup.
func (r *Restore) Nodes() (names []string) {
	for node := range r.Backup.View().Nodes() {
		names = append(names, node.Name)
	}
	return names
}

// pools are those that the node had: an empty directory is a disk that is not mounted, and not a new pool.
func (r *Restore) pools(node *cairn.Node) (pools []cairn.Pool) {
	for pool := range r.Backup.View().PoolsOf(node.ID) {
		pools = append(pools, *pool)
	}
	return pools
}

// commands are what the state goes on with.
func (r *Restore) commands(node *cairn.Node, admin cairn.User) (commands [][]byte, err error) {
	for _, c := range []fsm.Command{&fsm.RestoreState{Node: node.ID, Taken: r.Backup.At}, &fsm.CreateUser{User: admin}} {
		command := fsm.Encode(fsm.Meta{At: r.Now.UnixNano(), Actor: "node/" + string(node.ID)}, c)
		commands = append(commands, command)
	}
	return commands, nil
}

// alone refuses to make a second cluster beside the first one.
func (r *Restore) alone(ctx context.Context, id *Identity) error {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	dial := r.Dial
	if dial == nil {
		dial = dialTCP
	}
	var members []*member
	for node := range r.Backup.View().Nodes() {
		members = append(members, &member{Node: node})
	}
	var calls sync.WaitGroup
	for _, m := range members {
		calls.Go(func() { m.ask(ctx, id, dial) })
	}
	calls.Wait()
	if at := slices.IndexFunc(members, func(m *member) bool { return m.hello != nil || m.unclear != nil }); at >= 0 {
		return fmt.Errorf("node %s: takes connections at %s, so the cluster is not gone; this machine can join it again with `cairn node token create --name %s --rejoin`, or switch that node off: %w",
			members[at].Name, members[at].Address, r.Node, cairn.ErrPrecondition)
	}
	return nil
}
