//go:build lab

package mirrorstore

import (
	"context"
	"log/slog"
	"testing"

	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	// Cleanup functions run after the test's context is cancelled.
	_, err := tool.NewMachine().Run(context.WithoutCancel(t.Context()), tool.Cmd{Name: name, Args: args})
	must(t, err)
}

func TestLabZFS(t *testing.T) {
	run(t, "zpool", "create", "-O", "mountpoint="+t.TempDir(), "mirrors", labdisk.New(t, 512*mib))
	t.Cleanup(func() { run(t, "zpool", "destroy", "mirrors") })
	pool, err := zfs.Open(t.Context(), zfs.Config{Dataset: "mirrors/cairn", PoolID: testPool, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	testConformance(t, pool)
}

func TestLabLVM(t *testing.T) {
	disk := labdisk.New(t, 512*mib)
	run(t, "vgcreate", "--devices", disk, "mirrors", disk)
	t.Cleanup(func() { run(t, "vgremove", "--devices", disk, "--force", "mirrors") })
	run(t, "lvcreate", "--devices", disk, "--yes", "--type", "thin-pool", "--size", "256m", "--name", "pool", "mirrors")
	pool, err := lvm.Open(t.Context(), lvm.Config{Group: "mirrors", ThinPool: "pool", Disks: []string{disk}, PoolID: testPool, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	testConformance(t, pool)
}
