// Package csi is the Container Storage Interface driver, which gives Kubernetes pods Cairn's
// volumes and shares. Both plugins are clients of the API with the rights of a project's member.
package csi

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/kubeapi"
	"github.com/cairn-storage/cairn/rpc/csi/internal/controller"
	"github.com/cairn-storage/cairn/rpc/csi/internal/fencing"
	"github.com/cairn-storage/cairn/rpc/csi/internal/node"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

// ZoneLabel is the label of Kubernetes nodes that names their zone.
const ZoneLabel = plugin.ZoneKey

// Config holds the settings of both plugins.
type Config struct {
	Endpoint   string // the Unix socket to serve
	ClientFile string // path of the client configuration, which may change at any time
	Version    string
	Log        *slog.Logger
}

// NodeConfig holds the settings of the node plugin.
type NodeConfig struct {
	Config
	ID   string // name of the Kubernetes node
	Zone string
	// Addresses are those from which the node mounts NFS shares. The default is the source
	// addresses of its routes to the cluster.
	Addresses []netip.Addr
	// StateDir is a directory of the host, for copies of this program and its configuration.
	StateDir string
	// IsInContainer makes the plugin start relays in the namespaces of process 1.
	IsInContainer bool
}

// job is work that a plugin repeats in the background.
type job struct {
	name     string
	interval time.Duration
	run      func(context.Context) error
}

func (c Config) serve(ctx context.Context, cluster *plugin.Cluster, callTimeout time.Duration, register func(*grpc.Server), jobs ...job) error {
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	for _, j := range append(jobs, job{"reload the client configuration", 5 * time.Second, func(context.Context) error { return cluster.Reload() }}) {
		background.Go(func() { plugin.Repeat(ctx, j.interval, c.Log, j.name, j.run) })
	}
	return plugin.Server{Endpoint: c.Endpoint, Version: cmp.Or(c.Version, "unknown"), CallTimeout: callTimeout, Log: c.Log, Register: register}.Serve(ctx)
}

// ServeController serves the controller and group controller services until ctx is done.
func ServeController(ctx context.Context, c Config) error {
	return ServeFencingController(ctx, c, Fencing{})
}

// Fencing holds the settings for the pods of unreachable Kubernetes nodes.
type Fencing struct {
	// After is how long a node must be unreachable until it is fenced. 0 disables fencing.
	After time.Duration
	// Getenv and AccountDir provide the environment and the service account of the controller's pod.
	Getenv     func(string) string
	AccountDir string
}

// ServeFencingController is like ServeController. It also revokes the access of unreachable nodes,
// and deletes their pods, so that those start elsewhere.
func ServeFencingController(ctx context.Context, c Config, f Fencing) error {
	cluster, err := plugin.OpenCluster(c.ClientFile, "")
	if err != nil {
		return err
	}
	service := &controller.Service{Cluster: cluster, Log: c.Log}
	jobs := []job{{"delete leftovers", 5 * time.Minute, service.Collect}}
	if f.After > 0 {
		kube, err := kubeapi.New(f.Getenv, f.AccountDir)
		if err != nil {
			return err
		}
		fencer := &fencing.Fencer{Kubernetes: kube, Storage: service, After: f.After, Now: time.Now, Log: c.Log}
		service.CheckCanPublish = fencer.CheckCanPublish
		jobs = append(jobs, job{"fence unreachable nodes", min(f.After, 10*time.Second), fencer.Run})
	}
	// The timeout is short, because a call that hangs delays the next one for its volume.
	return c.serve(ctx, cluster, 35*time.Second, func(server *grpc.Server) {
		csi.RegisterControllerServer(server, service)
		csi.RegisterGroupControllerServer(server, service)
	}, jobs...)
}

// ServeNode serves the node service until ctx is done. Mounted volumes keep working afterwards.
func ServeNode(ctx context.Context, c NodeConfig) error {
	if err := cairn.CheckName("node", c.ID); err != nil {
		return err
	}
	cluster, err := plugin.OpenCluster(c.ClientFile, c.StateDir)
	if err != nil {
		return err
	}
	host := &node.Host{StateDir: c.StateDir, IsInContainer: c.IsInContainer}
	installConfig := func(context.Context) error { return host.InstallConfig(cluster.Config()) }
	if err := cmp.Or(host.InstallProgram(), installConfig(ctx)); err != nil {
		return err
	}
	service := &node.Service{ID: c.ID, Zone: c.Zone, Addresses: c.Addresses, Cluster: cluster, Host: host, Log: c.Log}
	// The timeout is long enough to check a large file system.
	return c.serve(ctx, cluster, 6*time.Hour, func(server *grpc.Server) { csi.RegisterNodeServer(server, service) },
		job{"register the node", 5 * time.Second, service.Register},
		job{"copy the client configuration", 5 * time.Second, installConfig},
		job{"restart relays", 2 * time.Second, host.ResumeRelays})
}
