//go:build lab

package lio

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
)

// newExporter serves with the kernel of the machine, and nothing any more when the test ends.
func newExporter(t *testing.T, guard drivers.Guard) *iscsi.Exporter {
	t.Helper()
	at := netip.MustParseAddrPort("127.0.0.1:3260")
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	server, err := New(t.Context(), Config{Listen: []netip.AddrPort{at}, Logger: logger})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.clear(t.Context(), false); err != nil {
			t.Error(err)
		}
	})
	return iscsi.NewExporter(iscsi.Config{Server: server, Portals: []netip.AddrPort{at}, Secrets: drivertest.VolumeSecret, Guard: guard, Logger: logger})
}

// TestLabConformance: the target of the kernel, and hosts that are QEMU's.
func TestLabConformance(t *testing.T) {
	newDisk(t)
	drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{
		New: func(t *testing.T, guard drivers.Guard) drivers.Exporter { return newExporter(t, guard) }, Login: iscsitest.Login, Patience: 5 * time.Minute,
	})
}

// TestLabEveryStep is TestEveryStep with the files of the kernel.
func TestLabEveryStep(t *testing.T) {
	disk := newDisk(t)
	newExporter(t, open{}) // which clears up
	t.Cleanup(func() {
		must(t, "cd %s; rmdir iscsi/iqn.2003-01.org.linux-iscsi.theirs core/fileio_0/theirs core/fileio_0", root)
	})
	sweep(t, func() Files { return root }, disk)
}

// TestLabSuite: the tests of libiscsi find nothing wrong with a volume on a thin pool of LVM that they do not find with a bare one of the kernel.
func TestLabSuite(t *testing.T) {
	newDisk(t)
	device := must(t, "losetup -f --show %s", labdisk.New(t, 512<<20))
	t.Cleanup(func() { must(t, "losetup -d %s", device) })
	lvm := func(command, rest string) { must(t, "%s --devices %s %s", command, device, rest) }
	lvm("vgcreate", "lablio "+device)
	t.Cleanup(func() { lvm("vgremove", "-f lablio") })
	lvm("lvcreate", "-L 300M -T lablio/thin")
	for _, name := range []string{"volume", "bare"} {
		lvm("lvcreate", "-V 16M -T lablio/thin -n "+name)
	}

	one, two := drivertest.VolumeRule("web1", cairn.AccessRW), drivertest.VolumeRule("web2", cairn.AccessRW)
	at, err := newExporter(t, open{}).Export(t.Context(), drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 16 << 20, Root: "/dev/lablio/volume",
		Rules: []cairn.AccessRule{one, two},
	})
	if err != nil {
		t.Fatal(err)
	}
	const disk, target = "core/iblock_0/bare", "iscsi/iqn.2020-01.org.example:bare"
	must(t, `set -e; cd %s; mkdir -p %s; cd %[2]s; echo -n udev_path=/dev/lablio/bare >control; echo 1 >enable; echo 1 >attrib/emulate_tpu; echo 1 >attrib/emulate_tpws`, root, disk)
	t.Cleanup(func() { must(t, "cd %s; rmdir %s core/iblock_0", root, disk) })
	must(t, `set -e; cd %s; mkdir %s %[2]s/tpgt_1 %[2]s/tpgt_1/lun/lun_1; ln -s %[1]s/%[3]s %[2]s/tpgt_1/lun/lun_1/disk; cd %[2]s/tpgt_1
		for name in authentication=0 generate_node_acls=1 cache_dynamic_acls=1 demo_mode_write_protect=0; do echo ${name#*=} >attrib/${name%%=*}; done
		mkdir np/127.0.0.1:3260; echo 1 >enable`, root, target, disk)
	t.Cleanup(func() {
		must(t, "cd %s/%s; echo 0 >tpgt_1/enable; rm tpgt_1/lun/lun_1/disk; rmdir tpgt_1/lun/lun_1 tpgt_1/np/* tpgt_1; cd ..; rmdir %[1]s/%[2]s", root, target)
	})
	iscsitest.Compare(t, at[0], "iscsi://127.0.0.1:3260/iqn.2020-01.org.example:bare/1", one, two)
}
