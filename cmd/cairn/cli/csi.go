package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/kubeserver"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/internal/kubeapi"
	"github.com/cairn-storage/cairn/program"
	"github.com/cairn-storage/cairn/rpc/csi"
)

func (a *App) newCSICmd() *cobra.Command {
	return a.newParentCommand("csi", "Run the parts of the Kubernetes driver", a.newCSIControllerCmd(), a.newCSINodeCmd(), a.newCSIServerCmd())
}

// newPodCommand sets up a command that the Helm chart runs. It takes no arguments, and needs the
// given flags.
func newPodCommand(cmd *cobra.Command, required []string, run func(context.Context) error) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = newArgsValidator(nil), cobra.NoFileCompletions
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		for _, name := range required {
			if cmd.Flag(name).Value.String() == "" {
				return usagef("%s: --%s is missing; see: %s --help", commandName(cmd), name, cmd.CommandPath())
			}
		}
		return run(cmd.Context())
	}
	return cmd
}

func (a *App) registerPluginFlags(cmd *cobra.Command, config *csi.Config) {
	config.Version, _ = program.Version()
	config.Log = slog.New(slog.NewTextHandler(a.Stderr, nil))
	cmd.Flags().StringVar(&config.Endpoint, "endpoint", "", "`PATH` of the Unix socket to serve")
	cmd.Flags().StringVar(&config.ClientFile, "config", "", "client configuration `FILE` of a project's member; changes take effect without a restart")
}

func (a *App) newCSIControllerCmd() *cobra.Command {
	var config csi.Config
	fencing := csi.Fencing{Getenv: a.Getenv, AccountDir: kubeapi.AccountDir}
	cmd := newPodCommand(&cobra.Command{
		Use: "controller", Short: "Serve the controller plugin of the CSI driver",
		Example: "  cairn csi controller --endpoint /csi/csi.sock --config /etc/cairn/config.toml",
		Long: `Serve the controller plugin of the CSI driver, until SIGTERM or SIGINT stops it. It creates, attaches, extends and deletes
volumes and shares for Kubernetes, and takes their snapshots. The Helm chart runs it. The log goes to stderr.`,
	}, []string{"endpoint", "config"}, func(ctx context.Context) error {
		if fencing.After != 0 && fencing.After < time.Second {
			return usagef("--fence-after %s: want at least 1s, or 0 to fence no node", fencing.After)
		}
		return csi.ServeFencingController(ctx, config, fencing)
	})
	a.registerPluginFlags(cmd, &config)
	cmd.Flags().DurationVar(&fencing.After, "fence-after", 0, "fence a node that Kubernetes cannot reach for this long, and delete its fenced pods (default: never)")
	return cmd
}

func (a *App) newCSINodeCmd() *cobra.Command {
	var config csi.NodeConfig
	var addresses []string
	cmd := newPodCommand(&cobra.Command{
		Use: "node", Short: "Serve the node plugin of the CSI driver",
		Example: "  cairn csi node --endpoint /csi/csi.sock --config /etc/cairn/config.toml --node-id web1 --state-dir /var/lib/cairn-csi",
		Long: `Serve the node plugin of the CSI driver, until SIGTERM or SIGINT stops it. It connects, formats and mounts volumes and shares
for the pods of this machine. Mounted volumes keep working while it is stopped. It needs root. The Helm chart runs it. The
log goes to stderr.`,
	}, []string{"endpoint", "config", "node-id", "state-dir"}, func(ctx context.Context) (err error) {
		for _, text := range addresses {
			address, err := parseAddressFlag(text)
			if err != nil {
				return err
			}
			config.Addresses = append(config.Addresses, address)
		}
		if config.StateDir, err = filepath.Abs(config.StateDir); err != nil {
			return err
		}
		if config.Zone == "" && config.IsInContainer {
			if _, config.Zone, err = a.connectToKubernetes(ctx, config.ID); err != nil {
				return err
			}
		}
		return csi.ServeNode(ctx, config)
	})
	a.registerPluginFlags(cmd, &config.Config)
	cmd.Flags().StringVar(&config.ID, "node-id", "", "`NAME` of this Kubernetes node")
	cmd.Flags().StringVar(&config.StateDir, "state-dir", "", "`DIR` of the host for copies of this program and its configuration")
	cmd.Flags().StringVar(&config.Zone, "zone", "", "`ZONE` of this node (default with --in-pod: its label "+csi.ZoneLabel+")")
	cmd.Flags().StringSliceVar(&addresses, "address", nil, "`IP` from which this node mounts NFS shares (default: those of its routes to the cluster)")
	cmd.Flags().BoolVar(&config.IsInContainer, "in-pod", false, "run in a privileged pod with hostPID, and start the relays of volumes on the host")
	return cmd
}

func parseAddressFlag(text string) (netip.Addr, error) {
	address, err := netip.ParseAddr(text)
	if err != nil {
		return address, usagef("--address %.60q: want an IP address, such as 10.0.0.7", text)
	}
	return address.Unmap(), nil
}

// connectToKubernetes returns a client for the pod's cluster, and the zone of a node.
func (a *App) connectToKubernetes(ctx context.Context, nodeName string) (kube *kubeapi.Client, zone string, err error) {
	if kube, err = kubeapi.New(a.Getenv, kubeapi.AccountDir); err != nil {
		return nil, "", err
	}
	labels, err := kube.NodeLabels(ctx, nodeName)
	return kube, labels[csi.ZoneLabel], err
}

func (a *App) newCSIServerCmd() *cobra.Command {
	var s kubeserver.Server
	var address string
	cmd := newPodCommand(&cobra.Command{
		Use: "server", Short: "Run a node of the cluster in a Kubernetes pod",
		Example: "  cairn csi server --name web1 --address 10.0.0.7 --dir /var/lib/cairn --founder web1",
		Long: `Run a node of the cluster in a Kubernetes pod, with a directory pool and NBD. The founder creates the cluster, and the other
nodes join it by themselves. The servers store client configurations in two Secrets: one for administrators, and one for
the CSI driver. The Helm chart runs it. The log goes to stderr.`,
	}, []string{"name", "address", "dir", "founder"}, func(ctx context.Context) (err error) {
		if s.Address, err = parseAddressFlag(address); err != nil {
			return err
		}
		if s.Secrets, s.Zone, err = a.connectToKubernetes(ctx, s.Name); err != nil {
			return err
		}
		return a.runServerInPod(ctx, &s)
	})
	cmd.Flags().StringVar(&s.Name, "name", "", "`NAME` of this Kubernetes node")
	cmd.Flags().StringVar(&address, "address", "", "`IP` address of this node")
	cmd.Flags().StringVar(&s.Dir, "dir", "", "`DIR` of the host for the node's state and its pool")
	cmd.Flags().StringVar(&s.Founder, "founder", "", "`NAME` of the node that creates the cluster")
	cmd.Flags().StringVar(&s.Extra, "extra-config", "", "more server configuration, as `TOML`")
	cmd.Flags().StringVar(&s.AdminSecret, "admin-secret", "cairn-admin", "`NAME` of the Secret for administrators")
	cmd.Flags().StringVar(&s.ClientSecret, "client-secret", "cairn-csi", "`NAME` of the Secret for the CSI driver")
	return cmd
}

func (a *App) runServerInPod(ctx context.Context, s *kubeserver.Server) error {
	config, err := s.Config()
	if err == nil && a.prepareServer != nil {
		err = a.prepareServer()
	}
	if err != nil {
		return err
	}
	log := config.Log.NewLogger(a.Stderr)
	for {
		attempt, cancel := context.WithTimeout(ctx, waitTimeout)
		err := s.EnsureMember(attempt, config)
		cancel()
		if err == nil {
			break
		}
		if !errors.Is(err, cairn.ErrUnavailable) { // Kubernetes shows the exit, and starts the pod again.
			return err
		}
		log.Info("cannot join yet", "error", err)
		select {
		case <-time.After(2 * time.Second):
		case <-ctx.Done():
			return fmt.Errorf("join: %w", ctx.Err())
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	var publisher sync.WaitGroup
	defer publisher.Wait()
	defer cancel()
	publisher.Go(func() { s.KeepPublished(ctx, config, log) })
	return node.Run(ctx, config, node.Drivers(), a.Stderr, nil, s.Config, node.Supervisor{})
}
