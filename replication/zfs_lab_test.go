//go:build lab

package replication

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// BenchmarkLabZFS measures the replication of a snapshot between two zpools, against `zfs send -w |
// zfs receive`.
func BenchmarkLabZFS(b *testing.B) {
	const received = "to/piped"
	d := poolPair{
		from: newZpool(b, "from"), to: newZpool(b, "to"),
		pipe: func(root string) string { // root is <dataset mount point>/.zfs/snapshot/<name>.
			dataset := filepath.Dir(filepath.Dir(filepath.Dir(root)))
			return fmt.Sprintf("zfs send -w $(zfs list -H -o name %q)@%s | zfs receive -u %s && zpool sync to", dataset, filepath.Base(root), received)
		},
		cleanup: func(string) string { return "zfs destroy -r " + received },
	}
	d.benchmarkTransfer(b, 128<<20)
}

// newZpool creates a Cairn pool on a new in-memory zpool.
func newZpool(b *testing.B, name string) *zfs.Pool {
	b.Helper()
	disk := labdisk.New(b, 1<<30)
	must(b, runCommand("zpool", "create", "-O", "mountpoint="+filepath.Join(b.TempDir(), name), name, disk))
	b.Cleanup(func() { must(b, runCommand("zpool", "destroy", name)) })
	pool, err := zfs.Open(b.Context(), zfs.Config{Dataset: name, PoolID: cairn.MakePoolID(cairn.NodeID(name), "p"), Logger: slog.New(slog.DiscardHandler)})
	must(b, err)
	b.Cleanup(func() { must(b, pool.Close()) })
	return pool
}
