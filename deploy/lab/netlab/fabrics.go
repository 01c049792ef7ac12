//go:build lab

package netlab

import (
	"net/netip"
	"testing"
)

// SoftRoCE creates an RDMA adapter and returns its address. Its targets and hosts must share the
// test's own network namespace, because Soft-RoCE does not work across namespaces.
func SoftRoCE(t testing.TB) netip.Addr {
	t.Helper()
	runOnHost(t, "sh", "-ec", `modprobe -a rdma_rxe ib_iser
		ip link add roce0 type veth peer name roce1; ip address add 10.3.0.1/24 dev roce0; ip link set roce0 up; ip link set roce1 up
		rdma link add rxe0 type rxe netdev roce0`)
	return netip.MustParseAddr("10.3.0.1")
}
