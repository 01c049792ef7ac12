package btrfs_test

import (
	"log/slog"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestExchangeWithDirPool(t *testing.T) {
	t.Parallel()
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		other, err := dir.Open(t.Context(), dir.Config{Path: t.TempDir(), PoolID: "node-2/dir", Logger: slog.New(slog.DiscardHandler)})
		must(t, err)
		t.Cleanup(func() { must(t, other.Close()) })
		for name, data := range map[string]drivertest.Data{"files": drivertest.Tree{}, "disk": drivertest.Disk{}} {
			btrfs := newFixture(t, disks[0], nil).p
			t.Run("btrfs to dir, "+name, func(t *testing.T) { drivertest.Exchange(t, data, btrfs, other, cairn.ReplicaID("a-"+name)) })
			t.Run("dir to btrfs, "+name, func(t *testing.T) { drivertest.Exchange(t, data, other, btrfs, cairn.ReplicaID("b-"+name)) })
		}
	})
}
