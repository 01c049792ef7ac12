package replication

import (
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/btrfs"
)

// BenchmarkBtrfs measures the replication of a snapshot between two btrfs file systems, against
// `btrfs send | btrfs receive`.
func BenchmarkBtrfs(b *testing.B) {
	if !enterMountNamespace(b) {
		return
	}
	from, _ := newBtrfsPool(b, "from")
	to, toDir := newBtrfsPool(b, "to")
	d := poolPair{
		from: from, to: to,
		pipe: func(root string) string {
			return fmt.Sprintf("btrfs -q send %q | btrfs -q receive %q && btrfs filesystem sync %q", filepath.Dir(root), toDir, toDir)
		},
		cleanup: func(root string) string {
			return fmt.Sprintf("btrfs subvolume delete %q && btrfs filesystem sync %q", filepath.Join(toDir, filepath.Base(filepath.Dir(root))), toDir)
		},
	}
	d.benchmarkTransfer(b, 256<<20)
}

// enterMountNamespace reruns the benchmark in a child process with a private mount namespace. It
// returns true in the child and false in the parent.
func enterMountNamespace(b *testing.B) bool {
	b.Helper()
	const inside = "CAIRN_TEST_MOUNT"
	if os.Getenv(inside) != "" {
		must(b, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
		return true
	}
	if os.Geteuid() != 0 {
		b.Skip("mounts file systems: run as root")
	}
	cmd := exec.CommandContext(b.Context(), os.Args[0], "-test.run=^$", "-test.bench=^"+b.Name()+"$", "-test.benchtime=5x")
	cmd.Env = append(os.Environ(), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	if err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	b.Logf("output from the private mount namespace:\n%s", out)
	return false
}

// newBtrfsPool creates a pool on a 2 GiB btrfs file system in memory.
func newBtrfsPool(b *testing.B, name string) (pool *btrfs.Pool, path string) {
	b.Helper()
	parent, err := os.MkdirTemp("/dev/shm", "cairn-replication-")
	must(b, err)
	b.Cleanup(func() { must(b, os.RemoveAll(parent)) })
	image, path := filepath.Join(parent, "image"), filepath.Join(parent, name)
	must(b, os.Mkdir(path, 0o700))
	must(b, os.WriteFile(image, nil, 0o600))
	must(b, os.Truncate(image, 2<<30))
	for _, command := range [][]string{{"mkfs.btrfs", "-q", image}, {"mount", "-o", "loop", image, path}} {
		if err := runCommand(command...); err != nil {
			b.Skip(err)
		}
	}
	b.Cleanup(func() { must(b, syscall.Unmount(path, syscall.MNT_DETACH)) })
	pool, err = btrfs.Open(b.Context(), btrfs.Config{Path: path, PoolID: cairn.MakePoolID(cairn.NodeID(name), "p"), Logger: slog.New(slog.DiscardHandler)})
	must(b, err)
	b.Cleanup(func() { _ = pool.Close() })
	return pool, path
}
