//go:build lab

package nfs_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/nfs/nfstest"
)

func TestLabConformance3(t *testing.T) { runConformance(newLab(t), "3") }

func TestLabConformance42(t *testing.T) { runConformance(newLab(t), "4.2") }

// runConformance runs the exporter conformance suite through kernel clients that stay mounted. The
// oldest and newest NFS versions each run in their own guest (deploy/lab/order), because the
// kernel's delays dominate the run time.
func runConformance(l *lab, version string) {
	clients := make(map[netip.Addr]*nfstest.Client)
	drivertest.ExporterConformance(l.T, drivertest.ExporterHarness{
		New: func(t *testing.T, guard drivers.Guard) drivers.Exporter {
			clear(clients)
			at := &lab{t, l.net}
			return at.newExporter(at.newConfig(guard))
		},
		Dial: func(t *testing.T, _ drivers.Exporter, as drivertest.Identity) drivertest.Client {
			if clients[as.From] == nil {
				clients[as.From] = nfstest.New(t, findNodeByAddr(t, l.net, as.From), version, clientMountOptions(version)...)
			}
			return clients[as.From]
		},
		Root: func(t *testing.T) (string, string) {
			root := (&lab{t, l.net}).mountTmpfs()
			return root, t.TempDir()
		},
		Inside: l.net.Nodes[0].IPv4, Outside: l.net.Nodes[1].IPv4,
		GuardOnExport: true, RefusesSize: true, Patience: 5 * time.Minute,
	})
}

func findNodeByAddr(t *testing.T, net *netlab.Net, addr netip.Addr) *netlab.Node {
	for _, node := range net.Nodes {
		if node.IPv4 == addr {
			return node
		}
	}
	t.Fatalf("no node has the address %v", addr)
	return nil
}
