package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/fsm"
)

func (a *App) newClusterRestoreCmd() *cobra.Command {
	var passphrase, name string
	var yes, dryRun bool
	cmd := a.newLocalCommandWithPath(&cobra.Command{
		Use: "restore", Short: "Re-create the cluster from a backup and the existing pools",
		Example: "  cairn cluster restore lab-20261222T030000Z.cairn --config /etc/cairn/cairn.toml --node n1",
		Long: `Re-create the cluster after its nodes have lost their data directories, from a file written by cairn cluster backup and
the existing pools. Run it on one machine, with an empty data directory. That machine becomes the node that --node
names, with its pools. The other nodes rejoin, each with a token from cairn node token create --name NODE --rejoin.

Shares keep their names, URLs, rules and snapshots. Each is served with the newest data that its replicas have, as soon
as all of them have been found. Anything created after the backup remains on the pools: see cairn pool list --unmanaged.
The command fails while another node of the cluster is running. --dry-run only shows what would be restored.`,
	}, []arg{{"FILE", nil}}, func(ctx context.Context, cfg node.Config, path string, args []string) error {
		backup, err := a.readClusterBackup(ctx, args[0], passphrase)
		if err != nil {
			return err
		}
		restore := node.Restore(cfg, backup, name, a.Now())
		if restore.Node == "" {
			return usagef("cluster restore: --node is missing; the backup has: %s", strings.Join(restore.Nodes(), ", "))
		}
		if err := restore.Run(ctx, true); err != nil {
			return err
		}
		lines := describeRestore(backup.View(), time.Unix(0, backup.At), a.Now())
		if !yes && !dryRun {
			if err := a.confirm(ctx, true, fmt.Sprintf("cluster %s will be re-created with this machine as node %s", backup.Cluster.Name, restore.Node), lines...); err != nil {
				return err
			}
		} else {
			a.notef("%s", strings.Join(lines, "; "))
		}
		if dryRun {
			return nil
		}
		if err := restore.Run(ctx, false); err != nil {
			return err
		}
		bundle, err := node.AdminConfig(cfg)
		if err != nil {
			return err
		}
		out := filepath.Join(filepath.Dir(cfg.DataDir), "cairn-restored.toml")
		if err := writeSecret(out, bundle); err != nil {
			return err
		}
		fmt.Fprintln(a.Stdout, out)
		a.notef("start this node with: %s; then use the cluster with: export CAIRN_CONFIG=%s", a.startCommand(path), out)
		for _, other := range restore.Nodes() {
			if other != restore.Node {
				a.notef("then rejoin the other nodes, for example with: cairn node token create --name %s --rejoin", other)
				break
			}
		}
		return nil
	})
	set := cmd.Flags()
	set.StringVar(&name, "node", "", "the `NODE` of the backup that this machine becomes (default: name in the configuration)")
	set.StringVar(&passphrase, "passphrase-file", "", "`FILE` with the passphrase (default: ask for it)")
	set.BoolVar(&yes, "yes", false, "do not ask for confirmation")
	set.BoolVar(&dryRun, "dry-run", false, "show what would be restored, and change nothing")
	return cmd
}

func (a *App) readClusterBackup(ctx context.Context, path, passphraseFile string) (backup *cluster.Backup, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	passphrase, err := a.readPassphrase(ctx, passphraseFile, false)
	if err != nil {
		return nil, err
	}
	if backup, err = decryptClusterBackup(file, passphrase); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return backup, nil
}

// decryptClusterBackup decrypts a cluster backup and verifies all of its contents.
func decryptClusterBackup(sealed io.Reader, passphrase string) (*cluster.Backup, error) {
	data, err := decrypt(sealed, passphrase)
	if err != nil {
		return nil, fmt.Errorf("backup: %w", err)
	}
	return cluster.ReadBackup(data)
}

// writeSecret writes a secret file, replacing any existing file.
func writeSecret(path string, data []byte) (err error) {
	file, err := openSecretFile(path, true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	return file.commit(data)
}

// describeRestore describes the backup's age and contents, and what restoring it reverts.
func describeRestore(view *fsm.View, at, now time.Time) []string {
	lines := []string{
		fmt.Sprintf("the backup is from %s, %s ago, and contains %d shares and volumes", at.UTC().Format(time.RFC3339), now.Sub(at).Round(time.Minute), len(slices.Collect(view.Shares("")))),
		"access rules and users that were removed since then will be restored; remove them again",
	}
	return slices.Concat(lines, describeStaleHandles(view, func(*cairn.Replica) bool { return true }), []string{describeKnownNodes(view)})
}
