package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/fsm"
)

func (a *App) newClusterRecoverCmd() *cobra.Command {
	var lost []string
	var yes, dryRun bool
	cmd := a.newLocalCommandWithPath(&cobra.Command{
		Use: "recover", Short: "Recover from the permanent loss of quorum",
		Example: "  systemctl stop cairn\n  cairn cluster recover --config /etc/cairn/cairn.toml --lost n2,n3\n  systemctl start cairn",
		Long: `Continue without permanently lost nodes when too few voters are left to elect a leader. Stop the server of a remaining
node and run this command there. The servers of all other remaining nodes must be running.

This node becomes the only voter until others join. Changes that only the lost nodes stored are lost. The command fails
if a lost node responds, if the cluster has a leader, or if another node has a newer log. It cannot distinguish a lost
node from a partitioned one: power off the lost nodes first, and never start them again with their old data directories.
--dry-run only shows what would be lost.`,
	}, nil, func(ctx context.Context, cfg node.Config, path string, _ []string) (err error) {
		if cfg, err = a.unlockDataDir(ctx, cfg); err != nil {
			return err
		}
		recovery, err := node.OpenRecovery(cfg)
		if errors.Is(err, cairn.ErrInUse) {
			return fmt.Errorf("%w; stop the server of this node first", err)
		} else if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, recovery.Close()) }()
		nodes, err := recovery.Check(ctx, lost)
		if err != nil {
			return err
		}
		lines := describeDataLostWithNodes(recovery.View(), nodes)
		if !yes && !dryRun {
			if err := a.confirm(ctx, true, fmt.Sprintf("the cluster will permanently continue without %s", strings.Join(lost, ", ")), lines...); err != nil {
				return err
			}
		} else {
			a.notef("%s", strings.Join(lines, "; "))
		}
		if dryRun {
			return nil
		}
		if err := recovery.ForceSingleVoter(nodes); err != nil {
			return err
		}
		a.notef("start this node with: %s; then rejoin each lost node whose pools are intact, and remove the others with: cairn node remove NODE --force", a.startCommand(path, false))
		return nil
	})
	cmd.Flags().StringSliceVar(&lost, "lost", nil, "permanently lost `NODES`, separated by commas")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be lost, and change nothing")
	return cmd
}

// describeDataLostWithNodes describes what the cluster loses by continuing without the lost nodes.
func describeDataLostWithNodes(view *fsm.View, lost []*cairn.Node) []string {
	var lines []string
	for e := range view.Events(max(view.LastEvent(), 1) - 1) {
		lines = append(lines, fmt.Sprintf("the newest event on this node is from %s; later changes may be lost", time.Unix(0, e.At).UTC().Format(time.RFC3339)))
	}
	isLost := func(r *cairn.Replica) bool {
		return slices.ContainsFunc(lost, func(n *cairn.Node) bool { return n.ID == r.Node })
	}
	var unrecoverable, withStandby, mirrored []string
	for share := range view.Shares("") {
		replicas := slices.Collect(view.ReplicasOf(share.ID))
		active := view.Replica(share.Active)
		switch {
		case share.Deleted() || active == nil || !slices.ContainsFunc(replicas, isLost):
		case !slices.ContainsFunc(replicas, func(r *cairn.Replica) bool { return !isLost(r) }):
			unrecoverable = append(unrecoverable, share.Name)
		case view.MirrorSet(share.ID) != nil:
			mirrored = append(mirrored, share.Name)
		case isLost(active):
			withStandby = append(withStandby, share.Name)
		}
	}
	if len(unrecoverable) > 0 {
		lines = append(lines, "lost, because no other node has a replica: "+formatShareCountAndNames(unrecoverable))
	}
	if len(withStandby) > 0 {
		lines = append(lines, "continue from their newest standby, by failover or with cairn share promote NAME --force: "+formatShareCountAndNames(withStandby))
	}
	if len(mirrored) > 0 {
		lines = append(lines, "may wait until the lost nodes rejoin or are removed, because those may have newer writes: "+formatShareCountAndNames(mirrored))
	}
	return slices.Concat(lines, describeStaleHandles(view, isLost), []string{describeKnownNodes(view)})
}

// describeKnownNodes warns that a recovery searches only the pools of the nodes in its state.
func describeKnownNodes(view *fsm.View) string {
	var names []string
	for n := range view.NodesByName() {
		names = append(names, n.Name)
	}
	return "this state knows only the nodes " + strings.Join(names, ", ") + "; a node that joined later cannot rejoin, and shares and volumes may continue without its newer writes"
}
