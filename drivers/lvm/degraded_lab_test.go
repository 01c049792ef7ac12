//go:build lab

package lvm_test

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// TestLabRAIDLosesOneDisk follows the manual from the failure through a reboot to the repair.
func TestLabRAIDLosesOneDisk(t *testing.T) {
	disktest.Run(t, "modprobe", "-a", "dm_raid", "raid1")
	for _, name := range []string{"a", "b", "c"} {
		loop := disktest.Run(t, "losetup", "-f", "--show", labdisk.New(t, 64<<20))
		disktest.Run(t, "dmsetup", "create", name, "--table", "0 131072 linear "+loop+" 0")
	}
	m := machine{Runner: tool.NewMachine(), group: "data", disk: "/dev/mapper/a,/dev/mapper/b,/dev/mapper/c"}
	run := func(lines ...string) {
		t.Helper()
		for _, line := range lines {
			words := strings.Fields(line)
			_, err := m.runLVM(words[0], words[1:]...)
			must(t, err)
		}
	}
	run("vgcreate data /dev/mapper/a /dev/mapper/b",
		"lvcreate --type raid1 -L 8M -n pool data", "lvcreate --type raid1 -L 4M -n meta data",
		"lvconvert -y --type thin-pool --poolmetadata data/meta data/pool",
		"lvcreate -T -L 4M -n plain data /dev/mapper/b")
	ctx, config := t.Context(), storage{m}.poolConfig(nil)
	p, err := lvm.Open(ctx, config)
	must(t, err)
	object, err := p.Create(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 4 << 20, Format: cairn.FormatBlock})
	must(t, err)
	_, err = p.CreateSnapshot(ctx, "r1", 1, "s1")
	must(t, err)

	disktest.Run(t, "dmsetup", "wipe_table", "b")
	data := []byte("written to one disk")
	must(t, os.WriteFile(object.Root, data, 0))
	expectServed := func(isDegraded bool) {
		t.Helper()
		p, err = lvm.Open(ctx, config)
		must(t, err)
		must(t, p.CheckDisk(ctx))
		if info, err := p.Info(ctx); err != nil || info.ReadOnly != isDegraded || hasWarning(info, "lvconvert --repair") != isDegraded {
			t.Fatalf("Info: %+v, %v", info, err)
		}
		if got, err := p.Stat(ctx, "r1"); err != nil || !got.Ready || got.Epoch != 1 || len(got.Snapshots) != 1 {
			t.Fatalf("Stat: %+v, %v", got, err)
		}
		if got, err := os.ReadFile(object.Root); err != nil || !bytes.HasPrefix(got, data) {
			t.Fatalf("the volume has %.20q, %v", got, err)
		}
	}
	expectServed(true)
	for _, epoch := range []uint64{1, 2} {
		fixture{T: t}.checkError("DeleteSnapshot", p.DeleteSnapshot(ctx, "r1", epoch, "s1"), cairn.ErrUnavailable, "cannot be changed")
	}

	advisedCommand := func(thinPool string) string {
		t.Helper()
		other := config
		other.ThinPool = thinPool
		var advisor interface{ Advice() string }
		if _, err := lvm.Open(ctx, other); !errors.Is(err, cairn.ErrUnavailable) || !errors.As(err, &advisor) {
			t.Fatalf("Open of %s: %v; want it unavailable, with advice", thinPool, err)
		}
		_, command, _ := strings.Cut(advisor.Advice(), ": ")
		return command
	}
	if command := advisedCommand("plain"); command != "" {
		t.Errorf("a thin pool that has lost data is to be activated with %q", command)
	}
	run("vgchange -an data")
	run(advisedCommand("pool"))
	expectServed(true)

	run("lvremove -f data/plain", "vgextend data /dev/mapper/c", "lvconvert -y --repair data/pool_tdata",
		"lvconvert -y --repair data/pool_tmeta", "vgreduce --removemissing data")
	degraded := p
	expectServed(false)
	must(t, degraded.DeleteSnapshot(ctx, "r1", 2, "s1"))
}
