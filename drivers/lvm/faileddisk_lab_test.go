//go:build lab

package lvm_test

import (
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

// TestLabOneOfTwoDisksFailsWrites has pools that need the disk, that mirror it, and that avoid it.
func TestLabOneOfTwoDisksFailsWrites(t *testing.T) {
	disktest.Run(t, "modprobe", "-a", "dm_raid", "raid1")
	var loop string
	for _, name := range []string{"a", "b"} {
		loop = disktest.Run(t, "losetup", "-f", "--show", labdisk.New(t, 64<<20))
		disktest.Run(t, "dmsetup", "create", name, "--table", "0 131072 linear "+loop+" 0")
	}
	setTableOfB := func(table string) {
		disktest.Run(t, "dmsetup", "reload", "b", "--table", "0 131072 "+table)
		disktest.Run(t, "dmsetup", "resume", "--nolockfs", "b")
	}
	m := machine{Runner: tool.NewMachine(), group: "my-data", disk: "/dev/mapper/a,/dev/mapper/b"}
	run := func(lines ...string) {
		t.Helper()
		for _, line := range lines {
			words := strings.Fields(line)
			_, err := m.runLVM(words[0], words[1:]...)
			must(t, err)
		}
	}
	run("vgcreate my-data /dev/mapper/a /dev/mapper/b",
		"lvcreate --type raid1 -L 8M -n raid my-data", "lvcreate --type raid1 -L 4M -n meta my-data",
		"lvconvert -y --type thin-pool --poolmetadata my-data/meta my-data/raid",
		"lvcreate -T -L 4M -n apart my-data /dev/mapper/a", "lvcreate -T -L 4M -n both my-data /dev/mapper/a",
		"lvextend -L +4M my-data/both /dev/mapper/b", "lvextend -L +4M my-data/both /dev/mapper/a")
	ctx, config, pools := t.Context(), storage{m}.poolConfig(nil), make(map[string]*lvm.Pool)
	thick, err := lvm.OpenThick(ctx, config)
	must(t, err)
	for _, config.ThinPool = range []string{"raid", "apart", "both"} {
		pools[config.ThinPool], err = lvm.Open(ctx, config)
		must(t, err)
	}
	object, err := pools["raid"].Create(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 4 << 20, Format: cairn.FormatBlock})
	must(t, err)

	setTableOfB("flakey " + loop + " 0 0 600 1 error_writes")
	for _, pool := range []drivers.DiskChecker{pools["both"], thick} {
		fixture{T: t}.checkError("CheckDisk", pool.CheckDisk(ctx), cairn.ErrUnavailable, "/dev/mapper/b: a disk has failed a write")
	}
	must(t, os.WriteFile(object.Root, []byte("written to one disk"), 0))
	disktest.Run(t, "sync", object.Root)
	must(t, pools["raid"].CheckDisk(ctx))
	must(t, pools["apart"].CheckDisk(ctx))

	setTableOfB("linear " + loop + " 0")
	must(t, pools["both"].CheckDisk(ctx))
	advisedCommands := func() (commands []string) {
		info, err := pools["raid"].Info(ctx)
		must(t, err)
		for _, note := range info.Notes {
			if _, advice, ok := strings.Cut(note, "works again, run: "); ok && strings.HasPrefix(note, cairn.WarningPrefix) {
				commands = append(commands, strings.Split(advice, ";")[0])
			}
		}
		return commands
	}
	commands := advisedCommands()
	if len(commands) != 2 {
		t.Fatalf("after the disk has returned, the warnings advise %q; want one for the data and one for the metadata", commands)
	}
	run(commands[0])
	if left := advisedCommands(); len(left) > 0 {
		t.Errorf("after %q, the warnings still advise %q", commands, left)
	}
}
