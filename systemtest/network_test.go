package systemtest

import (
	"net/netip"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
)

// networkCluster is a cluster in which each server has its own network namespace and address.
type networkCluster struct {
	*cluster
	wires *wires.Network
}

// withNetwork runs body with a virtual network for n servers. The servers are not started yet.
func withNetwork(t *testing.T, n int, body func(t *testing.T, net *networkCluster)) {
	t.Helper()
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return wires.New(t.Context(), n) }, body)
}

// withCustomNetwork runs body with the network that setup builds in an empty namespace. The network
// must contain one namespace per server, named after the server.
func withCustomNetwork(t *testing.T, setup func(t *testing.T) (*wires.Network, error), body func(t *testing.T, net *networkCluster)) {
	t.Helper()
	withNetworkOf(t, local.Config{Executable: binary}, 5*time.Minute, setup, body)
}

// withNetworkOf is like withCustomNetwork, with another configuration and timeout.
func withNetworkOf(t *testing.T, config local.Config, timeout time.Duration, setup func(t *testing.T) (*wires.Network, error), body func(t *testing.T, net *networkCluster)) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("creates network namespaces: run as root")
	}
	for program, from := range map[string]string{"ip": "iproute2", "nft": "nftables"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install %s", program, from)
		}
	}
	withNamespacesFor(t, syscall.CLONE_NEWNS|syscall.CLONE_NEWNET, timeout, func(t *testing.T) {
		created, err := setup(t)
		if err != nil {
			t.Fatal(err)
		}
		config.Base = netip.MustParseAddr(wires.Base)
		config.Executable, err = wires.Wrap(config.Executable, t.TempDir(), "cairn-in-network")
		if err != nil {
			t.Fatal(err)
		}
		body(t, &networkCluster{newClusterWithConfig(t, config), created})
	})
}
