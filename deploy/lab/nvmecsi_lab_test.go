//go:build lab

package lab_test

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
)

// TestLabNVMeCSI runs the CSI driver's calls on the kernel's NVMe initiator.
func TestLabNVMeCSI(t *testing.T) {
	h, config := startNVMeCluster(t, false, local.Config{}), filepath.Join(t.TempDir(), "kubernetes.toml")
	h.runCLI("user", "create", "kubernetes", "--role", "member", "--project", "kubernetes", "--out", config)
	controller := csitest.StartController(t, config)
	node := controller.StartNode("web1", "--in-pod", "--zone=a")
	v := controller.Create(csitest.Claim{
		Name: "db", MiB: 32, Capability: csitest.Capability(csitest.SingleNode, ""), Class: map[string]string{"protocol": "nvme", "type": "local"},
	})
	dir := node.Mount(v)
	mustSucceed(t, csitest.WriteFile(dir+"/file", "data"))
	node.Expand(v, 64)
	node.ExpectSize(v, 64)

	killed := findMonitor()
	h.signalMonitor(syscall.SIGKILL)
	h.await("another monitor", func() bool { pid := findMonitor(); return pid != 0 && pid != killed })

	const hostNQN = "/sys/class/nvme/nvme*/hostnqn"
	earlier := runCommand(t, "sh", "-c", "cat "+hostNQN)
	mustSucceed(t, node.Detach(v))
	if csitest.WriteFile(dir+"/file", "late") == nil {
		t.Error("a write succeeds after the volume is unpublished")
	}
	mustSucceed(t, node.Unpublish(v, csitest.Pod))
	csitest.Eventually(t, func() error { return node.Unstage(v) })
	csitest.ExpectFile(t, node.Mount(v)+"/file", "data")
	if runCommand(t, "sh", "-c", "cat "+hostNQN) == earlier {
		t.Error("the paths of the earlier attachment would be admitted again")
	}
	node.Unmount(v)
	h.awaitPaths(0)
	controller.Delete(v)
}
