//go:build lab

package lvm_test

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestLabCheckFindsDiskThatFailsWrites(t *testing.T) {
	loop := disktest.Run(t, "losetup", "-f", "--show", labdisk.New(t, 64<<20))
	working, failing := "0 131072 linear "+loop+" 0", "0 131072 flakey "+loop+" 0 0 600 1 error_writes"
	disktest.Run(t, "dmsetup", "create", "disk", "--table", working)
	setTable := func(table string) {
		disktest.Run(t, "dmsetup", "reload", "disk", "--table", table)
		disktest.Run(t, "dmsetup", "resume", "--nolockfs", "disk")
	}
	m := machine{Runner: tool.NewMachine(), group: "data", disk: "/dev/mapper/disk"}
	for _, line := range []string{"vgcreate data /dev/mapper/disk", "lvcreate -T -L 16M -n pool data"} {
		words := strings.Fields(line)
		_, err := m.runLVM(words[0], words[1:]...)
		must(t, err)
	}
	ctx, config, f := t.Context(), storage{m}.poolConfig(nil), fixture{T: t}
	thin, err := lvm.Open(ctx, config)
	must(t, err)
	config.ThinPool, config.PoolID = "", "thick"
	thick, err := lvm.OpenThick(ctx, config)
	must(t, err)
	_, err = thin.Create(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 4 << 20, Format: cairn.FormatBlock})
	must(t, err)
	for _, pool := range []drivers.DiskChecker{thin, thick} {
		setTable(failing)
		f.checkError("CheckDisk", pool.CheckDisk(ctx), cairn.ErrUnavailable, "a disk has failed a write")
		setTable(working)
		must(t, pool.CheckDisk(ctx))

		// The probe takes EAGAIN for a shortage, which says nothing about the disk.
		for _, mode := range []int{syscall.LOCK_EX, syscall.LOCK_SH} {
			lock, err := os.Create("/run/lock/lvm/V_data")
			must(t, err)
			must(t, syscall.Flock(int(lock.Fd()), mode))
			f.checkError("CheckDisk of a locked group", pool.CheckDisk(ctx), syscall.EAGAIN, "holds the lock")
			must(t, lock.Close())
		}
	}

	// The kernel makes a thin pool read-only for good once it has failed to commit its metadata.
	setTable(failing)
	_, _ = m.Run(ctx, tool.Cmd{Name: "dmsetup", Args: []string{"message", "data-pool-tpool", "0", "create_thin", "99"}}) // The pool's status has the result.
	setTable(working)
	f.checkError("CheckDisk", thin.CheckDisk(ctx), cairn.ErrUnavailable, "thin pool data/pool has failed")
}

func TestLabCheckActivatesThinPool(t *testing.T) {
	m := newLabMachineWithSize(t, 64<<20, "16m")
	ctx, config := t.Context(), storage{m}.poolConfig(nil)
	pool, err := lvm.Open(ctx, config)
	must(t, err)
	thin := config.Group + "/" + config.ThinPool
	run := func(name string, args ...string) {
		_, err := m.runLVM(name, args...)
		must(t, err)
	}
	run("lvchange", "-a", "n", thin)
	must(t, pool.CheckDisk(ctx))
	info, err := pool.Info(ctx)
	if err != nil || info.Free == info.Total {
		t.Errorf("Info() = %+v, %v, want the usage of the metadata", info, err)
	}

	metadata := "/dev/" + thin + "_tmeta"
	run("lvchange", "-a", "n", thin)
	run("lvchange", "-a", "y", "--yes", thin+"_tmeta")
	table := disktest.Run(t, "dmsetup", "table", metadata)
	run("lvchange", "-a", "n", thin+"_tmeta")
	disktest.Run(t, "dmsetup", "create", "damage", "--table", table)
	disktest.Run(t, "dd", "if=/dev/urandom", "of=/dev/mapper/damage", "bs=512", "count=1", "conv=fsync")
	disktest.Run(t, "dmsetup", "remove", "damage")
	if err := pool.CheckDisk(ctx); err == nil || !strings.Contains(err.Error(), "cannot be activated") {
		t.Errorf("CheckDisk() of damaged metadata = %v, want that the pool cannot be activated", err)
	}
}
