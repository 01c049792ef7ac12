package barrier_test

import (
	"log/slog"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// TestGroupSnapshotPreservesWriteOrderOnBtrfs checks the write order on one btrfs file system per
// node. It needs root, and runs in a child process with its own mount namespace.
func TestGroupSnapshotPreservesWriteOrderOnBtrfs(t *testing.T) {
	const inside = "CAIRN_TEST_MOUNT"
	if os.Geteuid() != 0 {
		t.Skip("mounts file systems: run as root")
	}
	if os.Getenv(inside) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", drivertest.Verbose, "-test.timeout=0")
		cmd.Env = append(os.Environ(), inside+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
		out, err := cmd.CombinedOutput()
		drivertest.Replay(t, out, err)
		return
	}
	mustSucceed(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	for name, nodes := range map[string][]cairn.NodeID{"both protocols on one node": oneNode, "both protocols on three nodes": threeNodes} {
		t.Run(name, func(t *testing.T) { testWriteOrder(t, nodes, bothProtocols, btrfsPoolOpener(t)) })
	}
}

func btrfsPoolOpener(t *testing.T) func(string, cairn.PoolID) drivers.Pool {
	mounted := make(map[string]bool)
	return func(path string, id cairn.PoolID) drivers.Pool {
		if !mounted[path] {
			mounted[path] = true
			image := path + ".image"
			mustSucceed(t, os.WriteFile(image, nil, 0o600))
			mustSucceed(t, os.Truncate(image, 512<<20))
			for _, command := range [][]string{{"mkfs.btrfs", "-q", image}, {"mount", "-o", "loop", image, path}} {
				if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
					t.Skipf("%s: %v: %s", command[0], err, out)
				}
			}
			t.Cleanup(func() { mustSucceed(t, syscall.Unmount(path, syscall.MNT_DETACH)) })
		}
		pool, err := btrfs.Open(t.Context(), btrfs.Config{Path: path, PoolID: id, Logger: slog.New(slog.DiscardHandler)})
		mustSucceed(t, err)
		return pool
	}
}
