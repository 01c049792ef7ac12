//go:build lab

package lab_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/nvme/kernelhost"
	"github.com/cairn-storage/cairn/rpc/attach"
)

// startNVMeCluster admits hosts without keys only if isPlain is set or the kernel needs it.
func startNVMeCluster(t *testing.T, isPlain bool, config local.Config) *nvmeHost {
	mustSucceed(t, kernelhost.Load(t.Context()))
	canAuthenticate, err := kernelhost.CanAuthenticate()
	mustSucceed(t, err)
	config.Dir, config.Executable, config.Patience, config.ServesNVMe = t.TempDir(), "cairn", 5, true
	if isPlain || !canAuthenticate {
		config.ExtraConfig = "plain = true\n" + config.ExtraConfig
	}
	c, err := local.New(config)
	mustSucceed(t, err)
	t.Cleanup(func() { mustSucceed(t, c.Close()) })
	// After a failure, the removal of a directory would wait for the disk that is mounted on it.
	t.Cleanup(func() { runCommand(t, "nvme", "disconnect-all") })
	mustSucceed(t, c.Start(t.Context(), 1))
	return &nvmeHost{operator: &operator{t, c}}
}

func (h *nvmeHost) attachHere(flags ...string) string {
	h.Helper()
	return strings.TrimSpace(h.runCLI(append([]string{"volume", "attach", "db", "--here", "--timeout", "5m"}, flags...)...))
}

func (h *nvmeHost) expectRejection(want string, args ...string) {
	h.Helper()
	if _, err := h.cluster.Run(h.Context(), args...); err == nil || !strings.Contains(err.Error(), want) {
		h.Fatalf("%v: got %v, want an error with %q", args, err, want)
	}
}

func (h *nvmeHost) awaitPaths(want int) {
	h.Helper()
	h.await(fmt.Sprint(want, " paths"), func() bool {
		controllers, _ := filepath.Glob("/sys/class/nvme/nvme*")
		return len(controllers) == want
	})
}

// findMonitor returns the process of the only disk, or 0.
func findMonitor() (pid int) {
	files, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range files {
		if line, _ := os.ReadFile(file); strings.Contains(string(line), "volume\x00disk") {
			_, _ = fmt.Sscanf(file, "/proc/%d/", &pid)
		}
	}
	return pid
}

func (h *nvmeHost) signalMonitor(signal syscall.Signal) {
	h.Helper()
	pid := findMonitor()
	if pid == 0 {
		h.Fatal("the disk has no monitor")
	}
	mustSucceed(h.T, syscall.Kill(pid, signal))
}

// TestLabNVMeHere follows a disk through the ways in which its attachment can end.
func TestLabNVMeHere(t *testing.T) {
	h, dir := startNVMeCluster(t, false, local.Config{}), t.TempDir()
	h.runCLI("volume", "create", "db", "--size", "16MiB", "--type", "local", "--proto", "nvme", "--timeout", "5m")
	device := h.attachHere()
	if again := h.attachHere(); again != device || !strings.HasPrefix(device, "/dev/nvme") {
		t.Fatalf("the devices are %s and %s", device, again)
	}
	link := attach.StablePath(strings.TrimSpace(readFile(t, "/sys/block/"+filepath.Base(device)+"/uuid")))
	runCommand(t, "udevadm", "settle")
	assertContains(t, runCommand(t, "udevadm", "info", "--query=symlink", device), filepath.Base(link))
	if key, err := os.Stat("/sys/class/nvme/nvme0/dhchap_secret"); err == nil && key.Mode().Perm() != 0o600 {
		t.Errorf("the key has the mode %s", key.Mode())
	}
	runCommand(t, "mkfs.ext4", "-q", link)
	runCommand(t, "mount", link, dir)
	mustSucceed(t, <-writeFileAsync(t, dir, "first", "text"))
	h.expectRejection("in use", "volume", "detach", "db", "--here")

	t.Log("the paths of a revoked disk must not get a new attachment")
	h.signalMonitor(syscall.SIGSTOP)
	h.runCLI("volume", "detach", "db", "--timeout", "5m")
	if _, err := os.Stat(device); err == nil { // Linux 6.10 and later may have removed it.
		h.expectRejection("earlier connection", "volume", "attach", "db", "--here")
		assertContains(t, h.runCLI("volume", "attachments", "db", "-o", "json"), "[]")
	}
	written := writeFileAsync(t, dir, "revoked", "text")
	h.signalMonitor(syscall.SIGCONT)
	if <-written == nil {
		t.Error("a write succeeds without an attachment")
	}
	h.await("the end of the monitor", func() bool { return findMonitor() == 0 })
	runCommand(t, "umount", dir)

	t.Log("an incoming host takes the volume over")
	commands := h.runCLI("volume", "attach", "db", "--host", "other", "--initiator", labHostNQN, "--timeout", "5m")
	assertContains(t, commands, "nvme connect")
	h.attachHere("--incoming")
	assertContains(t, h.runCLI("volume", "attachments", "db"), "other")
	runCommand(t, "mount", link, dir)
	assertContains(t, readFile(t, dir+"/first"), "text")
	runCommand(t, "umount", dir)
	h.await("the takeover", func() bool { return !strings.Contains(h.runCLI("volume", "attachments", "db"), "other") })
	h.runCLI("volume", "detach", "db", "--here", "--timeout", "5m")
	h.awaitPaths(0)
	if _, err := os.Lstat(link); err == nil {
		t.Error("the link outlives the disk")
	}
	h.await("the end of the monitor", func() bool { return findMonitor() == 0 })

	t.Log("a shutdown fails the requests that wait")
	runCommand(t, "mount", h.attachHere(), dir)
	mustSucceed(t, h.cluster.Servers()[0].Kill())
	h.awaitLivePaths(0)
	written = writeFileAsync(t, dir, "shutdown", "text")
	h.signalMonitor(syscall.SIGTERM)
	if <-written == nil {
		t.Error("a write succeeds without a server")
	}
	runCommand(t, "umount", dir)
}

// TestLabNVMeHereFollowsNodes moves a mounted volume to a node that has joined after its
// attachment.
func TestLabNVMeHereFollowsNodes(t *testing.T) {
	h, dir := startNVMeCluster(t, false, local.Config{}), t.TempDir()
	h.runCLI("type", "create", "one", "--format", "block", "--spec", "replication_type=sync", "--spec", "min_copies=1")
	h.runCLI("volume", "create", "db", "--size", "16MiB", "--type", "one", "--replicas", "1", "--proto", "nvme", "--timeout", "5m")
	device := h.attachHere()
	runCommand(t, "mkfs.ext4", "-q", device)
	runCommand(t, "mount", device, dir)
	added, err := h.cluster.Join(t.Context())
	mustSucceed(t, err)
	h.awaitLivePaths(2)
	h.runCLI("volume", "move", "db", "--to", added.Name, "--timeout", "5m")
	mustSucceed(t, <-writeFileAsync(t, dir, "moved", "text"))
	runCommand(t, "umount", dir)
	h.runCLI("volume", "detach", "db", "--here", "--timeout", "5m")
	h.awaitPaths(0)
}
