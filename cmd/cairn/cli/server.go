package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/dev"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/restart"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// exitRestart is EX_TEMPFAIL of sysexits.h. It makes the packaged unit start the server again.
const exitRestart = 75

// newLocalCommand sets up cmd to run on this machine with the server configuration from --config.
func (a *App) newLocalCommand(cmd *cobra.Command, args []arg, run func(ctx context.Context, cfg node.Config, args []string) error) *cobra.Command {
	return a.newLocalCommandWithPath(cmd, args, func(ctx context.Context, cfg node.Config, _ string, args []string) error { return run(ctx, cfg, args) })
}

// newLocalCommandWithPath is like newLocalCommand, but also passes the configuration file's path to
// the run callback.
func (a *App) newLocalCommandWithPath(cmd *cobra.Command, args []arg, run func(ctx context.Context, cfg node.Config, path string, args []string) error) *cobra.Command {
	var path string
	cmd.Use = usageLine(cmd.Use, args)
	cmd.Args = newArgsValidator(args)
	cmd.ValidArgsFunction = cobra.NoFileCompletions
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if path == "" {
			return usagef("%s: --config is missing; give the server's configuration file", commandName(cmd))
		}
		cfg, err := loadServerConfig(path)
		if err != nil {
			return err
		}
		return run(cmd.Context(), cfg, path, args)
	}
	cmd.Flags().StringVar(&path, "config", "", "the server's configuration `FILE` (TOML)")
	return cmd
}

func loadServerConfig(path string) (node.Config, error) {
	config, err := node.LoadConfig(path)
	if errors.Is(err, fs.ErrNotExist) {
		return config, fmt.Errorf("configuration %s: no such file; give the file that the server uses", path)
	}
	return config, err
}

func (a *App) newServerCmd() *cobra.Command {
	var check, loadModules bool
	var commandVersion uint32
	cmd := a.newLocalCommandWithPath(&cobra.Command{
		Use: "server", Short: "Run a node of the cluster", Example: "  cairn server --config /etc/cairn/cairn.toml\n  cairn server --check --config /etc/cairn/cairn.toml",
		Long: `Run a node of the cluster until SIGTERM or SIGINT stops it. Before the first start, make the machine a member with cairn cluster
init or cairn node join. The log goes to stderr. On SIGHUP the server reads its configuration and certificates again; the log
names changes that need a restart.

--check checks the configuration and what it needs: directories, pools and their tools, certificates, ports. It changes nothing,
and you can use it while the server runs. Each problem is one line on stderr; the exit code is 1 if there are any, else 0.

--load-modules loads the kernel modules that the configuration needs. The packaged unit runs it before each start, because the
server itself lacks the capability to load modules.`,
	}, nil, func(ctx context.Context, cfg node.Config, path string, _ []string) error {
		if loadModules {
			return node.LoadModules(ctx, cfg)
		}
		path, err := filepath.Abs(path) // Make the path absolute, because the server changes its working directory.
		supervisor := node.SupervisorFromEnv(a.Getenv)
		if err == nil && a.prepareServer != nil {
			if supervisor, err = supervisor.WithRestart(os.Args[0], path); err == nil {
				err = a.prepareServer()
			}
		}
		if err != nil {
			return fmt.Errorf("server: %w", err)
		}
		hangups := make(chan os.Signal, 1)
		signal.Notify(hangups, syscall.SIGHUP)
		defer signal.Stop(hangups)
		err = node.Run(ctx, cfg, node.Drivers(), a.Stderr, hangups, func() (node.Config, error) { return node.LoadConfig(path) }, supervisor)
		if errors.Is(err, node.ErrRestart) {
			return &exitCodeError{code: exitRestart}
		}
		// A node that was removed is denied for ever. The packaged units do not restart it after this code.
		if errors.Is(err, cairn.ErrDenied) && supervisor.Socket != "" {
			return &exitCodeError{code: exitPrecondition, err: err}
		}
		if errors.Is(err, cairn.ErrInUse) && !strings.Contains(err.Error(), "; ") {
			return fmt.Errorf("%w; stop the server that uses it, or change the configuration; if a killed server still waits for a hung disk, repair that or reboot", err)
		}
		return err
	})
	cmd.Flags().BoolVar(&check, "check", false, "check the configuration and exit without starting a server")
	cmd.Flags().BoolVar(&loadModules, "load-modules", false, "load the kernel modules that the configuration needs, and exit")
	cmd.Flags().Uint32Var(&commandVersion, restart.VersionFlag, 0, "fail unless this program supports the command version")
	cmd.Flag(restart.VersionFlag).Hidden = true // A server passes it to the program that will replace it.
	serve := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if check && loadModules {
			return usagef("server: --check changes nothing, so it cannot be combined with --load-modules")
		}
		if err := node.CheckCommandVersion(commandVersion); err != nil {
			return err
		}
		if path := cmd.Flag("config").Value.String(); check && path != "" {
			return a.checkConfiguration(cmd.Context(), path)
		}
		return serve(cmd, args)
	}
	return cmd
}

func (a *App) newDevCmd() *cobra.Command {
	var nodes int
	var dataDir, poolSize string
	var openStack, smb, nfs bool
	cmd := &cobra.Command{
		Use: "dev", Short: "Run a real cluster on this machine",
		Example: "  cairn dev --nodes 3 --data-dir ~/.cairn-dev > dev.env &\n  . ./dev.env",
		Long: `Run a real cluster on this machine: server processes with their own directories and ports on the loopback address. When it is
ready, stdout has two lines for your shell: export CAIRN_CONFIG=… and export CAIRN_ADDR=…. The cluster stops with this
command. The next start uses the same data directory again.

--smb and --nfs need root, and Samba or NFS-Ganesha. These servers listen on all addresses of the machine, on the ports
that cairn share show prints, and do not enforce the size of a share. They stay enabled in the data directory.

With --openstack the nodes also serve the APIs of Keystone, Manila and Cinder, and two more lines point the openstack
command to clouds.yaml in the data directory. As root, the nodes then also serve NFS and iSCSI, if NFS-Ganesha and tgt
are installed. The NFS server listens on all addresses of the machine. Each project gets a default quota of 50 shares
and 50 volumes; cairn quota set --defaults changes it.`,
		Args: newArgsValidator(nil), ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if dataDir == "" {
				return usagef("dev: --data-dir is missing; give a directory for the cluster, such as --data-dir ~/.cairn-dev")
			}
			if poolSize != "" {
				if _, err := parseSize(poolSize); err != nil {
					return err
				}
			}
			program, err := executablePath()
			if err != nil {
				return err
			}
			return dev.Run(cmd.Context(), dev.Config{
				Nodes: nodes, DataDir: dataDir, Executable: program, Out: a.Stdout, Progress: a.Stderr, PoolSize: poolSize, OpenStack: openStack, SMB: smb, NFS: nfs,
			})
		},
	}
	cmd.Flags().IntVar(&nodes, "nodes", 3, "number of nodes, 1 to 9")
	cmd.Flags().StringVar(&dataDir, "data-dir", "", "`DIR` for the cluster; created if it is missing")
	cmd.Flags().StringVar(&poolSize, "pool-size", "", "`SIZE` that the pool of each node offers (default: the whole file system)")
	cmd.Flags().BoolVar(&smb, "smb", false, "also serve shares over SMB")
	cmd.Flags().BoolVar(&nfs, "nfs", false, "also serve shares over NFS")
	cmd.Flags().BoolVar(&openStack, "openstack", false, "also serve OpenStack's APIs, and write clouds.yaml")
	return cmd
}

func executablePath() (string, error) {
	path, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("cannot locate the cairn executable: %w", err)
	}
	return path, nil
}
