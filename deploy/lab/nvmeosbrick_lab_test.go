//go:build lab

package lab_test

import (
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestLabOSBrickNVMe is like TestLabOSBrick, with the connector nvmeof.
func TestLabOSBrickNVMe(t *testing.T) {
	source, err := os.ReadFile("/usr/lib/python3/dist-packages/os_brick/initiator/connectors/nvmeof.py")
	if mustSucceed(t, err); !strings.Contains(string(source), "src_addr") {
		t.Skip("this os-brick does not recognize the controllers of Linux 6.1 and later; use DEBIAN=trixie")
	}
	runCommand(t, "modprobe", "scsi_transport_iscsi") // The script checks that no session remains.
	h := startNVMeCluster(t, true, local.Config{PoolSize: "4GiB", ExtraConfig: "[openstack]\n"})
	h.checkOSBrickData(h.runOSBrick("NVMe-oF"))
}
