package dir_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// mountTestEnv is the environment variable that names the test for which a child process with its
// own mount namespace was started.
const mountTestEnv = "CAIRN_TEST_MOUNT"

// withMountNamespace runs body as root in a child process with a private mount namespace. The
// kernel removes its mounts when the child exits, and the child never outlives this process.
// wrapper is an optional command that starts the child.
func withMountNamespace(t *testing.T, body func(t *testing.T), wrapper ...string) {
	t.Helper()
	if os.Getenv(mountTestEnv) != "" {
		if err := syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""); err != nil {
			t.Fatalf("private mounts: %v", err)
		}
		body(t)
		return
	}
	if os.Geteuid() != 0 {
		t.Skip("mounts a file system: run as root")
	}
	args := append(wrapper, os.Args[0], "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$", drivertest.Verbose, "-test.timeout=0")
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Env = append(os.Environ(), mountTestEnv+"="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	drivertest.Replay(t, out, err)
}

// loopDisk is a file system image and its mount point.
type loopDisk struct{ image, dir string }

// newLoopDisk creates a file system image under base with the given mkfs command.
func newLoopDisk(t *testing.T, base string, mkfs ...string) loopDisk {
	t.Helper()
	parent, err := os.MkdirTemp(base, "cairn-loop-")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(parent)) })
	d := loopDisk{image: filepath.Join(parent, "image"), dir: filepath.Join(parent, "mnt")}
	must(t, os.Mkdir(d.dir, 0o755))
	must(t, os.WriteFile(d.image, nil, 0o600))
	must(t, os.Truncate(d.image, gib))
	if err := runCommand(append(mkfs, d.image)...); err != nil {
		t.Skipf("cannot create the file system: %v", err)
	}
	return d
}

// mount mounts the image on a loop device until unmount is called or the test ends. It skips the
// test if the machine cannot mount it.
func (d loopDisk) mount(t *testing.T, options string) (unmount func()) {
	t.Helper()
	if err := runCommand("mount", "-o", "loop,"+options, d.image, d.dir); err != nil {
		t.Skipf("cannot mount the file system: %v", err)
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
		return fmt.Errorf("%s: %w: %s", command[0], err, strings.TrimSpace(string(out)))
	}
	return nil
}
