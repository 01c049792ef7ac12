package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/fsm"
)

// restoreOptions holds the flags that cluster restore and cluster rebuild share.
type restoreOptions struct {
	setupOptions
	node, stateID, accessKeyID                  string
	passphraseFile, passwordFile, secretKeyFile string
	restUser, restPasswordFile                  string
	yes, dryRun, isRebuild                      bool
	cache                                       string // temporary directory for restic
}

func (a *App) newClusterRestoreCmd() *cobra.Command {
	return a.newRestoreCommand(&restoreOptions{}, "FILE", &cobra.Command{
		Use: "restore", Short: "Re-create the cluster from a backup and the existing pools",
		Example: "  cairn cluster restore lab-20261222T030000Z.cairn --node n1\n  cairn cluster restore /mnt/backup/cairn --start",
		Long: `Re-create the cluster after its nodes have lost their data directories, from a file written by cairn cluster backup and
the existing pools. Run it on one machine, with an empty data directory. That machine becomes the node that --node
names, with its pools. The other nodes rejoin, each with a token from cairn node token create --name NODE --rejoin.
FILE can also be the location of a repository that has the state. If the pools are lost too, use cairn cluster rebuild.

Shares keep their names, URLs, rules and snapshots. Each is served with the newest data that its replicas have, as soon
as all of them have been found. Anything created after the backup remains on the pools: see cairn pool list --unmanaged.`,
	})
}

func (a *App) newRestoreCommand(o *restoreOptions, source string, cmd *cobra.Command) *cobra.Command {
	cmd.Use, cmd.Args = cmd.Use+" "+source, newArgsValidator([]arg{{name: source}})
	cmd.Long += `

The command fails while another node of the cluster is running. It writes /etc/cairn/cairn.toml as cairn cluster init does.
The cluster changes nothing in its repositories until you run cairn cluster confirm-restore.`
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if o.cache, err = os.MkdirTemp("", "cairn-restic-"); err != nil {
			return fmt.Errorf("temporary directory: %w", err)
		}
		defer os.RemoveAll(o.cache)
		return a.restoreCluster(cmd.Context(), o, args[0])
	}
	o.addMachineFlags(cmd)
	o.addUnlockFlag(cmd)
	set := cmd.Flags()
	set.StringVar(&o.node, "node", "", "the `NODE` of the backup that this machine becomes (default: name in the configuration, or the host name)")
	o.addStateFlags(cmd)
	set.BoolVar(&o.yes, "yes", false, "do not ask for confirmation")
	set.BoolVar(&o.dryRun, "dry-run", false, "show what would be restored, and change nothing")
	return cmd
}

// addStateFlags adds the flags that open a saved state.
func (o *restoreOptions) addStateFlags(cmd *cobra.Command) {
	set := cmd.Flags()
	set.StringVar(&o.passphraseFile, "passphrase-file", "", "`FILE` with the passphrase (default: ask for it)")
	set.StringVar(&o.passwordFile, "password-file", "", "`FILE` with the repository's password (default: ask for it)")
	set.StringVar(&o.accessKeyID, "access-key-id", "", "`ID` of the access key for S3")
	set.StringVar(&o.secretKeyFile, "secret-key-file", "", "`FILE` with the secret of the access key (default: ask for it)")
	set.StringVar(&o.restUser, "rest-user", "", "`USER` of a REST server")
	set.StringVar(&o.restPasswordFile, "rest-password-file", "", "`FILE` with the password of that user (default: ask for it)")
	set.StringVar(&o.stateID, "state", "", "`ID` of the state in the repository (default: the newest)")
}

func (a *App) restoreCluster(ctx context.Context, o *restoreOptions, source string) error {
	s, err := a.planSetup(ctx, o.setupOptions, o.node, nil)
	if err != nil {
		return err
	}
	restore, lines, err := a.planRestore(ctx, o, s, source)
	if err != nil {
		return err
	}
	for _, line := range lines {
		a.notef("%s", sanitizeLine(line))
	}
	if o.dryRun {
		return nil
	}
	if !o.yes {
		if err := a.confirm(ctx, true, fmt.Sprintf("cluster %s will be re-created with this machine as node %s", restore.Backup.Cluster.Name, restore.Node)); err != nil {
			return err
		}
	}
	if err := a.becomeMember(s, func() error { return restore.Run(ctx, false) }); err != nil {
		return err
	}
	if s.config, err = s.config.Unlock(ctx, nil); err != nil {
		return err
	}
	return a.finishRestore(ctx, s, restore)
}

// planRestore reads the state, runs all checks, and describes the restore. It changes nothing.
func (a *App) planRestore(ctx context.Context, o *restoreOptions, s *setup, source string) (restore *cluster.Restore, lines []string, err error) {
	o.node = cmp.Or(o.node, s.name)
	restore = node.Restore(s.config, nil, o.node, a.Now())
	switch {
	case isRepositoryLocation(source):
		restore.Backup, restore.Repository, err = a.readStateFromRepository(ctx, o, source)
	case o.isRebuild && isMissing(source):
		err = preconditionf("%s: does not exist; mount the storage of the repository first", source)
	case o.stateID != "":
		err = usagef("--state: needs the location of a repository, but %s is not one", source)
	default:
		restore.Backup, err = a.readClusterBackup(ctx, source, o.passphraseFile)
	}
	if err != nil {
		return nil, nil, err
	}
	if !slices.Contains(restore.Nodes(), o.node) {
		return nil, nil, &messageError{fmt.Sprintf("node %s: is not in the backup; pass --node with one of: %s", o.node, strings.Join(restore.Nodes(), ", ")), cairn.ErrNotFound}
	}
	if restore.Backup.View().ClusterLock().RequestedAt != 0 {
		if restore.UnlockSecret, err = s.config.UnlockSecret(ctx); err != nil {
			return nil, nil, err
		}
	}
	view, savedAt := restore.Backup.View(), time.Unix(0, restore.Backup.At)
	if o.isRebuild {
		lines, err = planRebuild(ctx, s.config, restore, o.cache)
		lines = append(describeSavedState(view, savedAt, a.Now()), lines...)
	} else {
		lines = describeRestore(view, savedAt, a.Now())
		if s.text != nil {
			err = node.CheckRestoredPools(s.config, restore)
		}
		if s.text != nil && !node.HasUsedPool(s.config) {
			lines = append(lines, "warning: the pool of this machine is empty; mount its disk, or use cairn cluster rebuild if all pools are lost")
		}
	}
	if err != nil {
		return nil, nil, err
	}
	return restore, lines, s.explainMissingUnlockCommand(restore.Run(ctx, true))
}

// finishRestore writes the administrator's file, starts the node if requested, and prints the next steps.
func (a *App) finishRestore(ctx context.Context, s *setup, restore *cluster.Restore) error {
	bundle, err := node.AdminConfig(s.config)
	if err != nil {
		return err
	}
	out := node.RestoredAdminConfigPath(s.config.DataDir)
	if err := writeSecret(out, bundle); err != nil {
		return err
	}
	if err := a.startFirstNode(ctx, s, out); err != nil {
		return err
	}
	if restore.UnlockSecret != nil {
		a.notef("warning: the lock does not cover %s, which has an administrator's key; move it to another machine", out)
	}
	for _, other := range restore.Nodes() {
		if other != restore.Node {
			a.notef("then let node %s join again: cairn node token create --name %[1]s --rejoin", other)
		}
	}
	if restore.Backup.View().Witness() != nil {
		a.notef("then let the witness join again, with a new token: cairn node join TOKEN --witness")
	}
	if restore.NeedsConfirmation() {
		a.notef("no backups are created until you run: cairn cluster confirm-restore")
	}
	return nil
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

// describeRestore describes a restore onto the existing pools.
func describeRestore(view *fsm.View, at, now time.Time) []string {
	return slices.Concat(describeSavedState(view, at, now), describeStaleHandles(view, func(*cairn.Replica) bool { return true }), []string{describeKnownNodes(view)})
}

// describeSavedState describes the backup's age and contents, and what restoring it reverts.
func describeSavedState(view *fsm.View, at, now time.Time) []string {
	return []string{
		fmt.Sprintf("the backup is from %s, %s ago, and contains %d shares and volumes", at.UTC().Format(time.RFC3339), now.Sub(at).Round(time.Minute), len(slices.Collect(view.Shares("")))),
		revokedCredentialsWarning,
	}
}
