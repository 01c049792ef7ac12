package systemtest

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// namespaceTest is the environment variable that names the test to run in a child process with a
// private mount namespace.
const namespaceTest = "CAIRN_SYSTEMTEST_NAMESPACE"

func isInNamespace() bool { return os.Getenv(namespaceTest) != "" }

// withMountNamespace runs body in a child process with a private mount namespace. Other processes
// cannot see its mounts, and the kernel removes them however the process exits. Without root, the
// child also needs a user namespace. The test is skipped if the kernel permits neither.
func withMountNamespace(t *testing.T, body func(t *testing.T)) {
	t.Helper()
	withNamespaces(t, syscall.CLONE_NEWNS, body)
}

// withNamespaces is like withMountNamespace, but creates the namespaces that the clone flags
// specify.
func withNamespaces(t *testing.T, flags uintptr, body func(t *testing.T)) {
	t.Helper()
	withNamespacesFor(t, flags, 5*time.Minute, body)
}

// withNamespacesFor is like withNamespaces, with another timeout for the child process.
func withNamespacesFor(t *testing.T, flags uintptr, timeout time.Duration, body func(t *testing.T)) {
	t.Helper()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	if isInNamespace() {
		if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
			t.Fatalf("private mounts: %v", err)
		}
		body(t)
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$", drivertest.Verbose, "-test.timeout="+timeout.String())
	cmd.Env = append(os.Environ(), namespaceTest+"="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: flags, Pdeathsig: syscall.SIGKILL}
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	out, err := cmd.CombinedOutput()
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EINVAL) || errors.Is(err, syscall.ENOSPC) {
		t.Skipf("no namespaces: %v; run as root", err)
	}
	drivertest.Replay(t, out, err)
}

// mountSmallFS mounts an ext4 file system of the given size on dir.
func mountSmallFS(t *testing.T, dir string, size int64) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	image := filepath.Join(t.TempDir(), "image")
	err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size))
	for _, command := range [][]string{
		{"mkfs.ext4", "-q", "-F", "-m", "0", "-O", "^has_journal", image},
		{"mount", "-o", "loop", image, dir},
	} {
		if err == nil {
			err = execCommand(command...)
		}
	}
	if err != nil {
		t.Skipf("cannot mount ext4 on a loop device: %v", err)
	}
	if err := os.Remove(filepath.Join(dir, "lost+found")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

func execCommand(command ...string) error {
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", command[0], err, strings.TrimSpace(string(out)))
	}
	return nil
}

// fillFileSystem writes a file at path that leaves only leaveFree bytes free on its file system.
func fillFileSystem(t *testing.T, path string, leaveFree int64) {
	t.Helper()
	file, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	block := make([]byte, 64<<10)
	for err == nil {
		_, err = file.Write(block)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("fill %s: %v, want a full disk", path, err)
	}
	info, err := file.Stat()
	if err == nil {
		err = errors.Join(file.Truncate(max(0, info.Size()-leaveFree)), file.Sync())
	}
	if err != nil {
		t.Fatal(err)
	}
}
