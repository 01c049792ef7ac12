package zfs_test

import (
	"log/slog"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestExchangeWithDirPool(t *testing.T) {
	m, _ := newSimMachine(t)
	testExchangeWithDir(t, m, drivertest.WithoutEdgeCases(automountTree{drivertest.Tree{Except: ".zfs"}}))
}

// testExchangeWithDir replicates volumes, and shares with the given files, between ZFS and a dir
// pool in both directions.
func testExchangeWithDir(t *testing.T, m machine, files drivertest.Data) {
	other, err := dir.Open(t.Context(), dir.Config{Path: t.TempDir(), PoolID: "node-2/dir", Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(func() { must(t, other.Close()) })
	for name, content := range map[string]drivertest.Data{"files": files, "disk": drivertest.Disk{}} {
		pool := newFixture(t, m, nil).p
		t.Run("zfs to dir, "+name, func(t *testing.T) { drivertest.Exchange(t, content, pool, other, cairn.ReplicaID("a-"+name)) })
		t.Run("dir to zfs, "+name, func(t *testing.T) { drivertest.Exchange(t, content, other, pool, cairn.ReplicaID("b-"+name)) })
	}
}
