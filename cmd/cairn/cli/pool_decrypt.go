package cli

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

func (a *App) newPoolDecryptCmd() *cobra.Command {
	var o restoreOptions
	var savedState string
	cmd := a.newLocalCommandWithPath(&cobra.Command{
		Use: "decrypt", Short: "Copy an encrypted replica to a raw image, without a cluster",
		Example: "  systemctl stop cairn\n  cairn pool decrypt default/db db.raw --config /etc/cairn/cairn.toml",
		Long: `Apply the write log of an encrypted replica on this node, and write its plaintext to a new sparse file. Stop the server
first. REPLICA is the ID of a replica, or a NAME or PATH that cairn pool replay prints. The image of a share is an XFS
file system. The command verifies no checksums.

The key comes from this node's data directory. If that is lost, --saved-state names a file of cairn cluster backup, or the
location of a repository, with a state that was saved while the volume existed.`,
	}, []arg{{name: "REPLICA"}, {name: "FILE"}}, func(ctx context.Context, cfg node.Config, _ string, args []string) error {
		job := node.Decryption{Replica: args[0], File: args[1], OpenKey: func(id cairn.VolumeKeyID) ([]byte, error) {
			if savedState == "" {
				return a.openKeyInDataDir(ctx, cfg, id)
			}
			return a.openKeyInSavedState(ctx, &o, savedState, id)
		}}
		done, err := job.Run(ctx, cfg, node.Drivers())
		if errors.Is(err, cairn.ErrInUse) {
			return fmt.Errorf("%w; stop it first", err)
		} else if err != nil {
			return err
		}
		if done.History.IsPartial {
			a.notef("warning: this replica is not consistent, because it was catching up or has lost data; prefer another node's")
		}
		_, err = fmt.Fprintf(a.Stdout, "%s has the plaintext of %s\n", args[1], done.Name)
		return err
	})
	cmd.Flags().StringVar(&savedState, "saved-state", "", "`FILE` or repository with the state that has the key (default: the data directory)")
	o.addStateFlags(cmd)
	return cmd
}

func (a *App) openKeyInDataDir(ctx context.Context, config node.Config, id cairn.VolumeKeyID) ([]byte, error) {
	config, err := a.unlockDataDir(ctx, config)
	if err != nil {
		return nil, err
	}
	state, err := node.OpenRecovery(config)
	if errors.Is(err, cairn.ErrInUse) {
		return nil, err
	} else if err != nil {
		return nil, fmt.Errorf("key %s: %w; without the data directory, give --saved-state", id, err)
	}
	secret, err := state.OpenVolumeKey(id)
	return secret, errors.Join(err, state.Close())
}

func (a *App) openKeyInSavedState(ctx context.Context, o *restoreOptions, source string, id cairn.VolumeKeyID) (_ []byte, err error) {
	var state *cluster.Backup
	if isRepositoryLocation(source) {
		if o.cache, err = os.MkdirTemp("", "cairn-restic-"); err != nil {
			return nil, fmt.Errorf("temporary directory: %w", err)
		}
		defer os.RemoveAll(o.cache)
		state, _, err = a.readStateFromRepository(ctx, o, source)
	} else {
		state, err = a.readClusterBackup(ctx, source, o.passphraseFile)
	}
	if err != nil {
		return nil, err
	}
	return state.OpenVolumeKey(id)
}
