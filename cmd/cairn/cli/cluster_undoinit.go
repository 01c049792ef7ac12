package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

func (a *App) newClusterUndoInitCmd() *cobra.Command {
	var path string
	cmd := &cobra.Command{
		Use: "undo-init", Short: "Undo a mistaken cluster init, so that this machine can join a cluster", Args: newArgsValidator(nil),
		Example: "  cairn cluster undo-init",
		Long: `Undo cairn cluster init on this machine, whose server must be stopped. The command changes nothing if the cluster has another
node, a share or a volume, or if a pool has data. It moves the cluster's keys and state into a new directory below the data
directory, releases the empty pools, and keeps the configuration file. You can repeat an interrupted command.`,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.undoInit(cmd.Context(), cmp.Or(path, a.machine.configPath))
		},
	}
	cmd.Flags().StringVar(&path, "config", "", "the server's configuration `FILE` (default: "+packagedConfig+")")
	return cmd
}

func (a *App) undoInitCommand(config string) string {
	if config == a.machine.configPath {
		return "cairn cluster undo-init"
	}
	return "cairn cluster undo-init --config " + shellQuote(config)
}

func (a *App) undoInit(ctx context.Context, path string) error {
	if path == "" {
		return usagef("--config is missing; give the server's configuration file")
	}
	config, err := loadServerConfig(path)
	if err == nil {
		config, err = a.unlockDataDir(ctx, config)
	}
	if err != nil {
		return err
	}
	keep, err := filepath.Abs(path)
	if err != nil {
		return err
	}
	// Root's commands would go on using the administrator of the former cluster.
	removeAdminFile := func(bundle []byte) error {
		file := node.DefaultAdminConfigPath(config.DataDir)
		if text, err := os.ReadFile(file); err != nil || !bytes.Equal(text, bundle) {
			return nil
		}
		return os.Remove(file)
	}
	saved, err := node.UndoInit(config, keep, removeAdminFile)
	if errors.Is(err, cairn.ErrInUse) {
		return fmt.Errorf("%w; stop the server of this node first", err)
	} else if err != nil {
		return err
	}
	a.notef("this machine can now join a cluster; the keys and the state of its own are in %s", saved)
	return nil
}
