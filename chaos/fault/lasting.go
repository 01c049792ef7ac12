package fault

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"syscall"

	"github.com/cairn-storage/cairn/chaos/disk"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
)

// maxSmallPacket is the largest packet that passes the fault "mtu".
const maxSmallPacket = 1400

// Lasting returns the faults that can last: those of Table that have a duration, and some that
// matter only if they do not end. The peers are the other ends of the links that a fault breaks.
func Lasting(peers []*local.Server) []Fault {
	cutPeers := func(ctx context.Context, w *World, target *local.Server, _ *rand.Rand) (Heal, error) {
		return w.Network.Cut(ctx, network.WiresOf(target.Host, hostsExcept(peers, target), true, true))
	}
	// A pause that lasts is a stall, and a change of version is over once the server runs.
	all := slices.DeleteFunc(Table(), func(f Fault) bool { return f.Most == 0 || f.Name == "pause" || f.Name == "version" })
	// The status must name a slow pool, and a short delay is normal for a hard disk.
	slow := &all[slices.IndexFunc(all, func(f Fault) bool { return f.Name == "pool-slow" })]
	slow.About = fmt.Sprintf("the disk of a pool takes %s longer for every change", maxDelay)
	slow.Inject = injectDiskFault(poolDisks, func(*rand.Rand) disk.Fault { return disk.Fault{Delay: maxDelay} })
	all[slices.IndexFunc(all, func(f Fault) bool { return f.Name == "power" })].Inject = cutPowerSilently
	return append(all,
		Fault{Name: "firewall", About: "what other servers send to a server's cluster port is dropped", Needs: NeedsNetwork, Inject: injectFirewall},
		Fault{Name: "mtu", About: "large packets between a server and all others are dropped", Needs: NeedsNetwork, Inject: injectSmallMTU},
		Fault{Name: "link", About: "the link between two servers is broken", Needs: NeedsNetwork, Inject: cutPeers},
		Fault{Name: "replica-links", About: "a server is cut off from those that have the volume's replicas", Needs: NeedsNetwork, Inject: cutPeers},
		Fault{Name: "pool-missing", About: "a server restarts without the disk of its pool", Needs: NeedsDisks, Inject: hidePool},
		Fault{Name: "client-link", About: "the interface of a server's service addresses loses its link", Needs: NeedsNFS, Inject: cutClientLink},
		Fault{Name: "nfs-port", About: "another program takes a server's NFS port", Needs: NeedsNFS | NeedsBtrfs, Inject: takeNFSPort},
		Fault{Name: NFSRestart, About: "kill -9 of a server that runs Ganesha, and an immediate start", Needs: NeedsNFS, Inject: restartUnderNFS},
		Fault{Name: "zone", About: "kill -9 of all servers of a zone", Needs: NeedsServers, Inject: killServer},
	)
}

// Lacks returns the requirements of a fault that this environment does not meet.
func (w *World) Lacks(f Fault) Needs { return f.Needs &^ w.metFaultRequirements() }

func hostsExcept(servers []*local.Server, except *local.Server) (hosts []string) {
	for _, s := range servers {
		if s != except {
			hosts = append(hosts, s.Host)
		}
	}
	return hosts
}

func injectFirewall(ctx context.Context, w *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	_, port, err := net.SplitHostPort(target.Address())
	if err != nil {
		return nil, err
	}
	return w.Network.Drop(ctx, network.WiresOf(target.Host, hostsExcept(w.Cluster.Servers(), target), false, true), "tcp dport "+port)
}

func injectSmallMTU(ctx context.Context, w *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	return w.Network.Drop(ctx, network.WiresOf(target.Host, hostsExcept(w.Cluster.Servers(), target), true, true), fmt.Sprint("ip length > ", maxSmallPacket))
}

func cutClientLink(ctx context.Context, w *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	return func(ctx context.Context) error { return w.Network.SetClientLink(ctx, target.Name, true) }, w.Network.SetClientLink(ctx, target.Name, false)
}

// hidePool restarts a server with an empty directory in place of its pool.
func hidePool(_ context.Context, _ *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	if err := target.Kill(); err != nil {
		return nil, err
	}
	if err := syscall.Mount("tmpfs", target.PoolDir(), "tmpfs", 0, ""); err != nil {
		return func(context.Context) error { return ensureRunning(target) }, fmt.Errorf("pool of %s: %w", target.Name, err)
	}
	isHidden := true
	return func(context.Context) error {
		if isHidden {
			if err := target.Kill(); err != nil {
				return err
			}
			if err := syscall.Unmount(target.PoolDir(), 0); err != nil {
				return fmt.Errorf("pool of %s: %w", target.Name, err)
			}
			isHidden = false
		}
		return ensureRunning(target)
	}, target.Start()
}
