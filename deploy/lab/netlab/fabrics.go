//go:build lab

package netlab

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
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

// FCPort is a Fibre Channel port, which can be a target or a host.
type FCPort struct {
	Name       string
	controller string // directory in sysfs
	host       string // number of its SCSI host
}

// FCoE creates ports on one Ethernet without a Fibre Channel switch. They are disabled.
func FCoE(t testing.TB, count int) (ports []FCPort) {
	t.Helper()
	runOnHost(t, "sh", "-ec", "modprobe -a fcoe tcm_fc sd_mod; ip link add san mtu 2500 type bridge; ip link set san up")
	for i := range count {
		controller := fmt.Sprint("/sys/bus/fcoe/devices/ctlr_", i)
		runOnHost(t, "sh", "-ec", fmt.Sprintf(`ip link add fc%d address 02:00:00:00:0f:0%[1]d mtu 2500 type veth peer name san%[1]d mtu 2500
			ip link set san%[1]d master san up; ip link set fc%[1]d up; echo fc%[1]d >/sys/bus/fcoe/ctlr_create; echo VN2VN >%s/mode`, i, controller))
		found, _ := filepath.Glob(controller + "/host*/fc_host/host*") // The pattern is valid.
		if len(found) != 1 {
			t.Fatalf("%s: has the SCSI hosts %v", controller, found)
		}
		name, err := os.ReadFile(found[0] + "/port_name")
		if err != nil {
			t.Fatal(err)
		}
		ports = append(ports, FCPort{strings.TrimSpace(string(name[2:])), controller, strings.TrimPrefix(filepath.Base(found[0]), "host")})
	}
	return ports
}

// Enable makes the port log in to the others.
func (p FCPort) Enable(t testing.TB) { writeToKernel(t, p.controller+"/enabled", "1") }

// Scan makes the port look for a LUN at all targets.
func (p FCPort) Scan(t testing.TB, lun uint32) {
	writeToKernel(t, "/sys/class/scsi_host/host"+p.host+"/scan", fmt.Sprint("- - ", lun))
}

// DiskPattern matches the directory in sysfs of the disk that the port has found at a LUN.
func (p FCPort) DiskPattern(lun uint32) string {
	return fmt.Sprintf("/sys/class/scsi_device/%s:*:%d/device/block/*", p.host, lun)
}

func writeToKernel(t testing.TB, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0); err != nil {
		t.Fatal(err)
	}
}
