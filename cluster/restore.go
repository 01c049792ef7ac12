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
	// IsRebuild is set if the pools are lost too. Refills then has the backups of the shares.
	IsRebuild bool
	Refills   []fsm.Refill
	// Repository, if set, replaces the setting of a repository.
	Repository *cairn.Setting
	// HasOwnRepositories is set if the node's configuration file has repositories.
	HasOwnRepositories bool
	// UnlockSecret is the output of the machine's unlock command. A locked cluster needs it.
	UnlockSecret []byte
}

// Run restores the cluster, or only runs the checks if dry is set. It fails while another node is
// running, because then at least part of the cluster still exists.
func (r *Restore) Run(ctx context.Context, dry bool) error {
	switch id, err := DescribeIdentity(r.DataDir); {
	case err == nil:
		return fmt.Errorf("data directory %s: belongs to node %s of cluster %s; to restore, move it away first: %w", r.DataDir, id.Name, id.Cluster.Name, cairn.ErrExists)
	case !errors.Is(err, cairn.ErrNotFound):
		return err
	}
	node := r.Backup.View().NodeByName(r.Node)
	if node == nil {
		return fmt.Errorf("node %s: is not in the backup; it has: %s: %w", r.Node, strings.Join(r.Nodes(), ", "), cairn.ErrNotFound)
	}
	if node.IsWitness {
		return fmt.Errorf("node %s: is a witness; restore as one of: %s: %w", r.Node, strings.Join(r.Nodes(), ", "), cairn.ErrInvalid)
	}
	lock := r.Backup.View().ClusterLock()
	if lock.RequestedAt != 0 && len(r.UnlockSecret) == 0 {
		return identity.ErrNoUnlockCommand
	}
	// Compute the generation number (incarnation) of the node's new data directory with the state
	// machine's formula, so that both agree.
	incarnation := max(r.Now.UnixNano(), node.Incarnation+1)
	restored, err := identity.Restore(node, incarnation, identity.Grant{
		Cluster: r.Backup.Cluster, AuthorityPEM: r.Backup.Authority, SignerPEM: r.Backup.Signer,
		GossipKey: r.Backup.GossipKey, ClusterKey: r.Backup.ClusterKey, Patience: r.Backup.Patience, Pools: r.FormerPools(),
		Keyring: r.Backup.Keyring, Recovery: lock.Recovery,
	}, r.Hosts, r.Now)
	if err != nil {
		return err
	}
	if err := r.checkClusterDown(ctx, restored.Identity); err != nil {
		return err
	}
	commands, err := r.initialCommands(node, restored.Admin)
	if err != nil || dry {
		return err
	}
	return restored.CommitLocked(r.DataDir, r.UnlockSecret, func(dir string) error {
		self := raft.Server{Suffrage: raft.Voter, ID: raftID(node.ID), Address: raftAddress(node.ID, r.Advertise)}
		return consensus.BootstrapFromSnapshot(dir, r.Backup.state.Snapshot(), r.Backup.Term, self, r.Logger, commands...)
	})
}

// Nodes returns the names of the storage nodes in the backup.
func (r *Restore) Nodes() (names []string) {
	for node := range r.Backup.View().StorageNodes() {
		names = append(names, node.Name)
	}
	return names
}

// FormerPools returns the pools that the node expects to find.
func (r *Restore) FormerPools() []cairn.Pool {
	node := r.Backup.View().NodeByName(r.Node)
	if node == nil || r.IsRebuild {
		return nil
	}
	return formerPools(r.Backup.View(), node.ID)
}

// formerPools returns the pools of a node that has lost its data directory. The node must know them, so
// that it does not mistake an unmounted disk's empty directory for a new pool.
func formerPools(view *fsm.View, node cairn.NodeID) (pools []cairn.Pool) {
	for pool := range view.PoolsOf(node) {
		if !pool.IsLost {
			pools = append(pools, *pool)
		}
	}
	return pools
}

// NeedsConfirmation reports whether the restored cluster may only read its repositories at first. The
// nodes of an older state may not know that command.
func (r *Restore) NeedsConfirmation() bool {
	view, hasRepositories := r.Backup.View(), r.HasOwnRepositories
	for row := range view.Settings() {
		hasRepositories = hasRepositories || row.Ref().Kind == cairn.KindRepository
	}
	for s := range view.Shares("") {
		hasRepositories = hasRepositories || view.BackupPlanOf(s).Repository != ""
	}
	return hasRepositories && view.CommandVersion() >= fsm.Version(&fsm.SetOwnership{})
}

// initialCommands returns the first commands to apply after the restored state.
func (r *Restore) initialCommands(node *cairn.Node, admin cairn.User) (commands [][]byte, err error) {
	state := fsm.RestoreState{Node: node.ID, Taken: r.Backup.At}
	all := []fsm.Command{&state, &fsm.CreateUser{User: admin}}
	if r.IsRebuild {
		all[0] = &fsm.RebuildCluster{State: state, Refills: r.Refills}
		if r.Backup.View().CommandVersion() < fsm.Version(all[0]) {
			return nil, fmt.Errorf("backup: is of a cluster with release 0.4.0 or older, which cannot be rebuilt; create a new cluster, and restore each share: %w", cairn.ErrNotSupported)
		}
		if err := r.Backup.state.DryRun(fsm.Meta{At: r.Now.UnixNano()}, all[0]).Err; err != nil {
			return nil, err
		}
	}
	if r.Repository != nil {
		all = append(all, &fsm.PutSetting{Setting: *r.Repository})
	}
	if r.NeedsConfirmation() {
		all = append(all, &fsm.SetOwnership{})
	}
	for _, c := range all {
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
