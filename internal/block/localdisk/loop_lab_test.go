//go:build lab

package localdisk

import (
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// TestLabKillInMountNamespace kills a process that has mounted a Loop in its own mount namespace, as
// a server in a container does. A fault leaves a process that cannot be killed and blocks sync(2),
// so the test runs only in the lab.
func TestLabKillInMountNamespace(t *testing.T) {
	const variable = "CAIRN_TEST_IMAGE"
	must := (&labNode{T: t}).must
	if image := os.Getenv(variable); image != "" {
		device, err := blockfile.OpenDevice(image, false)
		must(err)
		loop, err := (&Loops{Logger: slog.Default()}).Connect(device, func() bool { return true }, slog.Default())
		must(err)
		must(unix.Mount(loop.Path(), "/mnt", "xfs", 0, ""))
		must(os.WriteFile("/mnt/dirty", []byte("text"), 0o600))
		must(unix.Kill(os.Getpid(), unix.SIGKILL))
	}
	image := filepath.Join(t.TempDir(), "image")
	must(exec.Command("mkfs.xfs", "-q", "-s", "size=4096", "-d", "file,size=300m,name="+image).Run())
	must(exec.Command("modprobe", "fuse").Run())
	for range 5 { // The process and its relay exit in either order.
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env, child.SysProcAttr = append(os.Environ(), variable+"="+image), &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
		if output, err := child.CombinedOutput(); err == nil || err.Error() != "signal: killed" {
			t.Fatalf("the process has ended with %v: %s", err, output)
		}
		for deadline := time.After(time.Minute); ; {
			left, err := filepath.Glob("/sys/block/loop*/loop")
			if must(err); len(left) == 0 {
				break
			}
			select {
			case <-deadline:
				t.Fatalf("%s is still in use", left)
			case <-time.After(100 * time.Millisecond):
			}
		}
	}
}
