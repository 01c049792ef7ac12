package btrfs_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// mountTest is the environment variable that names the test to run in a child process with its own
// mount namespace.
const mountTest = "CAIRN_TEST_MOUNT"

// withDisks runs body as root with n new btrfs file systems in a private mount namespace.
func withDisks(t *testing.T, n int, body func(t *testing.T, disks ...disk)) {
	t.Helper()
	if isInMountNamespace(t) {
		body(t, newDisks(t, n)...)
		return
	}
	out, err := rerunInMountNamespace(t, "-test.run=^"+t.Name()+"$", drivertest.Verbose)
	drivertest.Replay(t, out, err)
}

// isInMountNamespace reports whether this is the child process with its own mount namespace. The
// kernel removes the namespace's mounts when the child exits for any reason, at the latest when its
// parent dies.
func isInMountNamespace(t testing.TB) bool {
	t.Helper()
	if os.Getenv(mountTest) != "" {
		if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
			t.Fatalf("private mounts: %v", err)
		}
		return true
	}
	if os.Geteuid() != 0 {
		t.Skip("mounts a file system: run as root")
	}
	return false
}

// rerunInMountNamespace runs this test binary with args in a new mount namespace.
func rerunInMountNamespace(t testing.TB, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], append(args, "-test.timeout=0")...)
	cmd.Env = append(os.Environ(), mountTest+"="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	return cmd.CombinedOutput()
}

// newDisks creates and mounts n btrfs file systems.
func newDisks(t testing.TB, n int) []disk {
	t.Helper()
	var disks []disk
	for range n {
		d := newDisk(t)
		d.mount(t)
		disks = append(disks, d)
	}
	return disks
}

// disk is an image file with a btrfs file system, and its mount point.
type disk struct{ image, dir string }

// newDisk creates an unmounted disk. It stores the image in memory if possible, because these tests
// cannot detect whether the image is durable.
func newDisk(t testing.TB) disk {
	t.Helper()
	base := "/dev/shm"
	if unix.Access(base, unix.W_OK) != nil {
		base = t.TempDir()
	}
	parent, err := os.MkdirTemp(base, "cairn-btrfs-")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(parent)) })
	d := disk{image: filepath.Join(parent, "image"), dir: filepath.Join(parent, "mnt")}
	must(t, os.Mkdir(d.dir, 0o755))
	must(t, os.WriteFile(d.image, nil, 0o600))
	must(t, os.Truncate(d.image, 2*gib))
	for _, command := range [][]string{{"mkfs.btrfs", "-q", d.image}, {"btrfs", "--version"}} {
		if err := runCommand(command...); err != nil {
			t.Skipf("cannot create a btrfs file system: %v", err)
		}
	}
	return d
}

// mount mounts the disk on a loop device until unmount is called or the test ends. It skips the
// test if mounting fails.
func (d disk) mount(t testing.TB) (unmount func()) {
	t.Helper()
	if err := runCommand("mount", "-o", "loop", d.image, d.dir); err != nil {
		t.Skipf("cannot mount a btrfs file system: %v", err)
	}
	unmount = sync.OnceFunc(func() {
		if err := syscall.Unmount(d.dir, 0); err != nil {
			t.Errorf("unmount: %v", err)
		}
	})
	t.Cleanup(unmount)
	return unmount
}

func runCommand(command ...string) error {
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
