//go:build lab

package netlab

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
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

// Reboot does to the only target of this machine what a reboot does: its port leaves the fabric
// without a logout, and returns without being a target.
func (p FCPort) Reboot(t testing.TB) {
	t.Helper()
	writeToKernel(t, p.controller+"/enabled", "0")
	runOnHost(t, "sh", "-ec", `nft flush ruleset; cd /sys/kernel/config/target; group=$(echo fc/*/tpgt_1)
		rm $group/acls/*/lun_*/disk $group/lun/*/disk
		rmdir $group/acls/*/lun_* $group/acls/* $group/lun/* $group ${group%/*} core/fileio_*/*/ core/fileio_*`)
	p.Enable(t)
}

// AwaitRejection waits until the port has logged in to another one that is not its target.
func (p FCPort) AwaitRejection(t testing.TB, to FCPort) {
	t.Helper()
	p.awaitRemotePort(t, to, func(roles, _ string) bool { return !strings.Contains(roles, "Target") })
}

// AwaitTarget waits until the port can scan another one for LUNs.
func (p FCPort) AwaitTarget(t testing.TB, to FCPort) {
	t.Helper()
	p.awaitRemotePort(t, to, func(roles, targetID string) bool { return strings.Contains(roles, "Target") && targetID != "-1" })
}

func (p FCPort) awaitRemotePort(t testing.TB, to FCPort, match func(roles, targetID string) bool) {
	t.Helper()
	poll := time.NewTicker(time.Second)
	defer poll.Stop()
	var last string
	for deadline := time.Now().Add(4 * time.Minute); time.Now().Before(deadline); <-poll.C {
		dirs, _ := filepath.Glob("/sys/class/fc_remote_ports/rport-" + p.host + ":*") // The pattern is valid.
		for _, dir := range dirs {
			read := func(name string) string {
				text, _ := os.ReadFile(dir + "/" + name) // Remote ports come and go.
				return strings.TrimSpace(string(text))
			}
			if read("port_name") != "0x"+to.Name {
				continue
			}
			state, roles, targetID := read("port_state"), read("roles"), read("scsi_target_id")
			if state == "Online" && match(roles, targetID) {
				return
			}
			last = fmt.Sprintf("%s, %s, target %s", state, roles, targetID)
		}
	}
	t.Fatalf("port %s: has not logged in to %s as expected; it last saw %q", p.Name, to.Name, last)
}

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
