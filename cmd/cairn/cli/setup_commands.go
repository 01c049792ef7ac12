package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

func (a *App) newNodeJoinCmd() *cobra.Command {
	var o setupOptions
	cmd := &cobra.Command{
		Use: "join TOKEN", Short: "Join this machine to a cluster with a token", Args: newArgsValidator([]arg{{name: "TOKEN"}}),
		Example: "  cairn node join TOKEN --start\n  cairn node join TOKEN --witness --start\n  cairn node join - --config n2.toml < token",
		Long: `Join this machine to a cluster, with a token from cairn node token create. TOKEN is a secret that works once: "-" reads it
from stdin, which keeps it out of the process list. Afterwards root can inspect the cluster from this machine; to change
it from here, see cairn cluster admin.

With --witness the machine only votes, so that two storage nodes survive the loss of either. It gets no pool and no keys,
serves no client, and needs no root. A cluster has one witness: when the new one starts, it replaces the former one.

` + setupLong,
		RunE: func(cmd *cobra.Command, args []string) error { return a.joinCluster(cmd.Context(), o, args[0]) },
	}
	o.addFlags(cmd)
	o.addUnlockFlag(cmd)
	cmd.Flags().BoolVar(&o.isWitness, "witness", false, "join as the cluster's witness, which only votes")
	return cmd
}

func (a *App) joinCluster(ctx context.Context, o setupOptions, token string) error {
	if token == "-" {
		text, err := io.ReadAll(io.LimitReader(a.Stdin, 1<<16))
		if err != nil {
			return fmt.Errorf("token: %w", err)
		}
		token = strings.TrimSpace(string(text))
	}
	tokenName, peers, err := node.InspectToken(token)
	if err != nil {
		return err
	}
	s, err := a.planSetup(ctx, o, tokenName, peers)
	if err != nil {
		return err
	}
	s.config.Name = s.name
	join := node.Join
	if o.isWitness {
		join = node.JoinAsWitness
	}
	err = a.becomeMember(s, func() error {
		ctx, cancel := context.WithTimeout(ctx, waitTimeout)
		defer cancel()
		err := join(ctx, s.config, token)
		if errors.Is(err, cairn.ErrExists) && strings.Contains(err.Error(), "join with another name") {
			return &messageError{fmt.Sprintf("node %s: a member or another token has that name; repeat the command with --node-name NAME, or if this machine replaces that member, see: cairn node remove --help", s.name), cairn.ErrExists}
		}
		if errors.Is(err, node.ErrOwnCluster) {
			return &messageError{"this machine has a cluster of its own, from cairn cluster init; if that was a mistake, undo it, and then repeat the join: " + a.undoInitCommand(s.path), cairn.ErrExists}
		}
		return s.explainMissingUnlockCommand(err)
	})
	if err != nil {
		return err
	}
	if s.start {
		return a.startService(ctx, s.config, s.isWitness)
	}
	a.notef("this machine is now a member; start it with: %s", a.startCommand(s.path, s.isWitness))
	return nil
}

// initOptions holds the flags of cairn cluster init.
type initOptions struct {
	setupOptions
	name, out    string
	force        bool
	timeoutScale int
}

func (a *App) newClusterInitCmd() *cobra.Command {
	var o initOptions
	cmd := &cobra.Command{
		Use: "init", Short: "Create a cluster with this machine as its first node", Args: newArgsValidator(nil),
		Example: "  cairn cluster init --start\n  cairn cluster init --config n1.toml --name berlin",
		Long: `Create a cluster with this machine as its first node: its CA, its keys and the first administrator. The administrator's client
configuration is written beside the data directory, where root's commands find it, or to --out. Only its owner can read it,
and its path is printed.

` + setupLong,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.initCluster(cmd.Context(), o) },
	}
	o.addFlags(cmd)
	cmd.Flags().StringVar(&o.name, "name", "cairn", "`NAME` of the cluster")
	cmd.Flags().StringVar(&o.out, "out", "", "`FILE` for the administrator's configuration (default: cairn-admin.toml beside the data directory)")
	cmd.Flags().BoolVar(&o.force, "force", false, "replace the administrator's file if it exists")
	cmd.Flags().IntVar(&o.timeoutScale, "patience", 1, "wait `N` times as long for nodes before a failover, for slow machines and links; cannot be changed later")
	return cmd
}

func (a *App) initCluster(ctx context.Context, o initOptions) error {
	if err := cairn.CheckName("cluster", o.name); err != nil {
		return err
	}
	s, err := a.planSetup(ctx, o.setupOptions, "", nil)
	if err != nil {
		return err
	}
	s.config.Name = s.name
	o.out = cmp.Or(o.out, node.DefaultAdminConfigPath(s.config.DataDir))
	if err := a.becomeMember(s, func() error { return createCluster(s, o) }); err != nil {
		return err
	}
	return a.startFirstNode(ctx, s, o.out)
}

// startFirstNode prints the path of the administrator's file, and starts the node or explains how to.
func (a *App) startFirstNode(ctx context.Context, s *setup, adminFile string) error {
	if a.Terminal(a.Stdout) {
		fmt.Fprint(a.Stdout, "the administrator's client configuration is in ") // Scripts read the bare path.
	}
	fmt.Fprintln(a.Stdout, adminFile)
	if s.start {
		if err := a.startService(ctx, s.config, s.isWitness); err != nil {
			return err
		}
	} else {
		a.notef("start the node with: %s", a.startCommand(s.path, s.isWitness))
	}
	if path, err := a.clientConfigPath(&flags{}); err != nil || path != adminFile {
		a.notef("use the cluster with: export CAIRN_CONFIG=%s", shellQuote(adminFile))
	}
	return nil
}

// createCluster creates the cluster and the administrator's file, unless an earlier run has.
func createCluster(s *setup, o initOptions) (err error) {
	file, err := openSecretFile(o.out, o.force)
	if errors.Is(err, cairn.ErrExists) {
		isRetry, memberErr := checkAlreadyInitialized(s, o)
		if isRetry {
			return nil
		}
		err = cmp.Or(memberErr, err)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	bundle, err := node.InitCluster(s.config, o.name, o.timeoutScale)
	if err != nil {
		return err
	}
	// failpoint: cluster-made
	if err := file.commit(bundle); err != nil {
		return err
	}
	// failpoint: secret-committed
	return nil
}

// checkAlreadyInitialized detects a repeated `cairn cluster init`. isRetry is true if an identical
// earlier run already created the cluster and wrote the output file; that run may have been killed
// before it reported success, or after --start had started the server. If this machine belongs to a
// cluster for another reason, memberErr names that cluster.
func checkAlreadyInitialized(s *setup, o initOptions) (isRetry bool, memberErr error) {
	if joined, err := node.Joined(s.config); err != nil || !joined {
		return false, err
	}
	bundle, err := node.InitCluster(s.config, o.name, o.timeoutScale)
	if err != nil && s.start && s.text == nil && node.IsFounder(s.config, o.name, o.timeoutScale) {
		bundle, err = node.AdminConfig(s.config)
	}
	if err != nil {
		return false, err
	}
	existing, err := os.ReadFile(o.out)
	return err == nil && bytes.Equal(existing, bundle), nil
}
