package systemtest

import (
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
)

func startNVMeNode(t *testing.T, port string) *cluster {
	c := newClusterWithConfig(t, local.Config{Executable: binary, ExtraConfig: "[nvme]\nlisten = \"127.0.0.1:" + port + "\"\n"})
	c.mustSucceed(c.Start(t.Context(), 1))
	return c
}

func TestNVMeAttachPrintsCommands(t *testing.T) {
	t.Parallel()
	c := startNVMeNode(t, "26422")
	c.mustRun(nil, "volume", "create", "db", "--size", "16MiB", "--proto", "nvme")
	const attach = "volume attach db --host web1 --initiator nqn.a"
	c.expectOutput("volume attach db --host web1", 2, "/etc/nvme/hostnqn")
	c.expectOutput(attach+" --format qemu", 2, "--here")
	c.expectOutput(attach+" --format libvirt", 2, "--here")
	c.expectOutput("volume attachments db -o name", 0, "^$")
	c.expectOutput(attach, 0, "nvme connect --transport tcp --traddr 127.0.0.1 --trsvcid 26422 ")
	c.expectOutput(attach, 0, " --dhchap-secret 'DHHC-1:00:")
}
