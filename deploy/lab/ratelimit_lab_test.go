//go:build lab

package lab_test

import (
	"os/exec"
	"strings"
	"testing"
	"time"
)

// expectDeepQueueDrains writes with the longest queue that the host allows, for longer than its
// timeout. The volume must be limited to 20 operations and 5 MiB per second.
func expectDeepQueueDrains(t *testing.T, device string) {
	t.Helper()
	runCommand(t, "dmesg", "--clear")
	start := time.Now()
	out, err := exec.CommandContext(t.Context(), "fio", "--name=deep", "--filename="+device, "--direct=1", "--rw=randwrite", "--bs=256k", "--io_size=175m",
		"--ioengine=libaio", "--iodepth=512").CombinedOutput()
	if t.Logf("%s", out); err != nil || time.Since(start) < 30*time.Second {
		t.Errorf("175 MiB took %v: %v", time.Since(start), err)
	}
	if log := runCommand(t, "dmesg"); strings.Contains(log, "timeout") || strings.Contains(log, "error") || strings.Contains(log, "ABORT") {
		t.Errorf("the kernel reports:\n%s", log)
	}
}

// TestLabLimitsOverISCSI limits a volume that is not synchronous, while Linux's initiator uses it.
func TestLabLimitsOverISCSI(t *testing.T) {
	startInitiator(t)
	runCommand(t, "modprobe", "-a", "target_core_mod", "target_core_file", "target_core_iblock", "iscsi_target_mod")
	o := newFabricOperator(t, "[iscsi]\nserver = \"lio\"\n")
	o.runCLI("type", "create", "slow", "--format", "block", "--spec", "snapshot_support=true", "--spec", "total_iops_sec=200")
	o.runCLI("type", "create", "fast", "--format", "block", "--spec", "snapshot_support=true")
	o.runCLI("volume", "create", "db", "--size", "64MiB", "--type", "slow", "--proto", "iscsi", "--timeout", "5m")
	device := strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here"))
	files := o.writeThroughRestartAndExtension(device)
	files.writeFilesDuring("a snapshot", o.command("snapshot", "create", "volume/db", "monday"))
	files.writeFilesDuring("the end of the limit", o.command("volume", "set", "db", "--type", "fast"))
	files.writeFilesDuring("a new limit", o.command("volume", "set", "db", "--type", "slow"))
	runCommand(t, "umount", files.dir)
	runCommand(t, "e2fsck", "-fn", device)

	o.expectRejection("would time out", "type", "set", "slow", "--spec", "total_iops_sec=19")
	o.runCLI("type", "set", "slow", "--spec", "total_iops_sec=20", "--spec", "total_bytes_sec=5MiB")
	expectDeepQueueDrains(t, device)
}

func TestLabLowestLimitsOverNVMe(t *testing.T) {
	h := newNVMeHost(newFabricOperator(t, ""), "127.0.0.0/8")
	h.runCLI("type", "create", "slow", "--format", "block", "--spec", "total_iops_sec=20", "--spec", "total_bytes_sec=5MiB")
	h.runCLI("volume", "create", "db", "--size", "256MiB", "--type", "slow", "--proto", "nvme", "--timeout", "5m")
	h.attach()
	expectDeepQueueDrains(t, h.connect())
}
