package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/rpc/errs"
)

func (a *App) newClusterAdminCmd() *cobra.Command {
	in := userOptions{role: string(cairn.UserAdmin)}
	cmd := a.newLocalCommand(&cobra.Command{
		Use: "admin", Short: "Issue an administrator's client configuration on any node",
		Example: "  cairn cluster admin\n  cairn cluster admin --config /etc/cairn/cairn.toml --out admin.toml",
		Long: `Create an administrator and write its client configuration, for example when the first node and its credentials are lost. Run
the command as root on a node whose server is running. The cluster needs a quorum; see cairn cluster recover if it has lost that.
The defaults are /etc/cairn/cairn.toml for --config, and ~/.config/cairn/config.toml for --out.

If the user exists, it becomes an administrator and gets a new certificate, and the old one stops working. Other users do not
change. Events and the audit log name the caller root:NODE.`,
	}, nil, func(ctx context.Context, cfg node.Config, _ []string) error { return a.createAdmin(ctx, cfg, in) })
	cmd.Flags().StringVar(&in.name, "name", "", "name of the user (default: admin-NODE)")
	in.addFileFlags(cmd)
	cmd.PreRunE = a.useDefaultServerConfig
	return cmd
}

func (a *App) useDefaultServerConfig(cmd *cobra.Command, _ []string) error {
	config := cmd.Flag("config").Value
	return config.Set(cmp.Or(config.String(), a.machine.configPath))
}

func (a *App) createAdmin(ctx context.Context, cfg node.Config, in userOptions) error {
	cfg, err := a.unlockDataDir(ctx, cfg)
	if err != nil {
		return err
	}
	name, local, err := node.LocalRootConfig(cfg)
	if err != nil {
		return err
	}
	if in.out == "" {
		if in.out, err = a.homeConfigPath(); err != nil {
			return usagef("cluster admin: HOME is not set; pass --out")
		}
		if err := os.MkdirAll(filepath.Dir(in.out), 0o700); err != nil {
			return fmt.Errorf("client configuration: %w", err)
		}
	}
	r, err := a.connectWith(local, &flags{output: outputFlags{style: "table"}})
	if err != nil {
		return err
	}
	defer r.close()
	in.name = cmp.Or(in.name, "admin-"+name)
	switch err = createUser(ctx, r, in); {
	case err == nil:
		a.notef("the certificate expires in %d days; to renew it, run this command again with --force, and with --days for up to 3650", in.days)
	case errors.Is(err, errs.ErrNoServer):
		return &messageError{fmt.Sprintf("node %s: does not respond at %s; start its server, or use another node", name, local.Addresses[0]), cairn.ErrUnavailable}
	case errors.Is(err, cairn.ErrDenied):
		return &messageError{fmt.Sprintf("node %s: its server or the leader is too old for this command; finish the upgrade", name), cairn.ErrUpgrade}
	}
	return err
}
