//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestLabISCSIOutage uses a synchronous volume at tgt. Its requests must outlast the initiator's own
// timeout, and fail when the attachment is removed or the machine shuts down.
func TestLabISCSIOutage(t *testing.T) {
	const initiatorConfig = "/etc/iscsi/iscsid.conf"
	defaults := readFile(t, initiatorConfig)
	t.Cleanup(func() { writeFile(t, initiatorConfig, defaults) })
	writeFile(t, initiatorConfig, defaults+"\nnode.session.timeo.replacement_timeout = 2\n")
	startInitiator(t)
	runCommand(t, "modprobe", "nbd")
	c, err := local.New(local.Config{Dir: t.TempDir(), Executable: "cairn", Patience: 5})
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	server, err := c.Prepare()
	mustSucceed(t, err)
	writeFile(t, server.File, readFile(t, server.File)+"\n[iscsi]\nserver = \"tgt\"\nlisten = [\""+server.Host+":3260\"]\n")
	mustSucceed(t, c.Start(t.Context(), 1))
	o, dir := &operator{t, c}, t.TempDir()
	o.runCLI("type", "create", "one", "--format", "block", "--spec", "replication_type=sync", "--spec", "min_copies=1")
	o.runCLI("volume", "create", "db", "--size", "16MiB", "--type", "one", "--replicas", "1", "--proto", "iscsi", "--timeout", "5m")
	attach := func() string {
		return strings.TrimSpace(o.runCLI("volume", "attach", "db", "--here", "--timeout", "5m"))
	}
	device := attach()

	before := countNBDWrites(t)
	runCommand(t, "blkdiscard", "--zeroout", "--length", "256K", device)
	if writes := countNBDWrites(t) - before; writes == 0 || writes > 32 {
		t.Errorf("zeroing 256 KiB took %d replicated writes", writes)
	}

	runCommand(t, "mkfs.ext4", "-q", device)
	runCommand(t, "mount", device, dir)
	mustSucceed(t, server.Kill())
	written := writeFileAsync(t, dir, "during", "text")
	select {
	case err := <-written:
		t.Fatalf("a write has ended during the outage: %v", err)
	case <-time.After(15 * time.Second):
	}
	mustSucceed(t, c.Revive(t.Context(), server))
	mustSucceed(t, <-written)

	o.runCLI("volume", "detach", "db", "--timeout", "5m")
	if err := <-writeFileAsync(t, dir, "revoked", "text"); err == nil {
		t.Error("a write succeeds without an attachment")
	}
	runCommand(t, "umount", dir)

	device = attach()
	runCommand(t, "mount", device, dir)
	mustSucceed(t, server.Kill())
	mustSucceed(t, local.Await(t.Context(), "the loss of the session", func(context.Context) (bool, error) {
		state := readFile(t, filepath.Join("/sys/block", filepath.Base(device), "device/state"))
		if !strings.HasPrefix(state, "blocked") {
			return false, fmt.Errorf("the disk is %s", state)
		}
		return true, nil
	}))
	written = writeFileAsync(t, dir, "shutdown", "text")
	mustSucceed(t, syscall.Kill(findDiskProcess(t), syscall.SIGTERM))
	if err := <-written; err == nil {
		t.Error("a write succeeds without a server")
	}
	runCommand(t, "umount", dir)
}

func countNBDWrites(t *testing.T) (total int) {
	t.Helper()
	files, err := filepath.Glob("/sys/block/nbd*/stat")
	mustSucceed(t, err)
	for _, file := range files {
		var writes int
		_, err := fmt.Sscan(strings.Fields(readFile(t, file))[4], &writes)
		mustSucceed(t, err)
		total += writes
	}
	return total
}

// findDiskProcess returns the process that holds the lock on the only iSCSI session.
func findDiskProcess(t *testing.T) (pid int) {
	t.Helper()
	files, err := filepath.Glob("/proc/*/fd/*")
	mustSucceed(t, err)
	for _, file := range files {
		if target, err := os.Readlink(file); err == nil && filepath.Base(filepath.Dir(target)) == "iscsi_session" {
			if _, err := fmt.Sscanf(file, "/proc/%d/", &pid); err == nil && strings.Contains(readFile(t, fmt.Sprintf("/proc/%d/cmdline", pid)), "volume\x00disk") {
				return pid
			}
		}
	}
	t.Fatal("the session has no monitor")
	return 0
}
