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

// newExporter returns an exporter that uses the real kernel. Its targets are removed when the test
// ends.
func newExporter(t *testing.T, guard drivers.Guard) *iscsi.Exporter {
	t.Helper()
	at := netip.MustParseAddrPort("127.0.0.1:3260")
	logger := slog.New(slog.NewTextHandler(t.Output(), nil))
	server, err := New(t.Context(), Config{Listen: []netip.AddrPort{at}, Logger: logger})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.removeAllTargets(t.Context(), false); err != nil {
			t.Error(err)
		}
	})
	return iscsi.NewExporter(iscsi.Config{Server: server, Portals: []netip.AddrPort{at}, Secrets: drivertest.VolumeSecret, Guard: guard, Logger: logger})
}

// TestLabConformance runs the exporter conformance suite against the kernel's target, with QEMU as
// the initiator.
func TestLabConformance(t *testing.T) {
	newBackingFile(t)
	drivertest.VolumeExporterConformance(t, drivertest.VolumeHarness{
		New: func(t *testing.T, guard drivers.Guard) drivers.Exporter { return newExporter(t, guard) }, Login: iscsitest.Login, Patience: 5 * time.Minute,
	})
}

// TestLabRecoversIfStoppedAtAnyConfigfsCall runs TestRecoversIfStoppedAtAnyConfigfsCall against the
// real configfs.
func TestLabRecoversIfStoppedAtAnyConfigfsCall(t *testing.T) {
	disk := newBackingFile(t)
	newExporter(t, allowAllGuard{}) // The exporter's cleanup removes the targets.
	t.Cleanup(func() {
		mustRunShell(t, "cd %s; rmdir iscsi/iqn.2003-01.org.linux-iscsi.theirs core/fileio_0/theirs core/fileio_0", root)
	})
	checkCrashAtEachCall(t, func() Files { return root }, disk)
}

// TestLabLibiscsiSuite checks that libiscsi's tests fail no more often on a thin LVM volume than on
// a bare LIO disk.
func TestLabLibiscsiSuite(t *testing.T) {
	newBackingFile(t)
	device := mustRunShell(t, "losetup -f --show %s", labdisk.New(t, 512<<20))
	t.Cleanup(func() { mustRunShell(t, "losetup -d %s", device) })
	lvm := func(command, rest string) { mustRunShell(t, "%s --devices %s %s", command, device, rest) }
	lvm("vgcreate", "lablio "+device)
	t.Cleanup(func() { lvm("vgremove", "-f lablio") })
	lvm("lvcreate", "-L 300M -T lablio/thin")
	for _, name := range []string{"volume", "bare"} {
		lvm("lvcreate", "-V 16M -T lablio/thin -n "+name)
	}

	one, two := drivertest.VolumeRule("web1", cairn.AccessRW), drivertest.VolumeRule("web2", cairn.AccessRW)
	at, err := newExporter(t, allowAllGuard{}).Export(t.Context(), drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 16 << 20, Root: "/dev/lablio/volume",
		Rules: []cairn.AccessRule{one, two},
	})
	if err != nil {
		t.Fatal(err)
	}
	const disk, target = "core/iblock_0/bare", "iscsi/iqn.2020-01.org.example:bare"
	mustRunShell(t, `set -e; cd %s; mkdir -p %s; cd %[2]s; echo -n udev_path=/dev/lablio/bare >control; echo 1 >enable; echo 1 >attrib/emulate_tpu; echo 1 >attrib/emulate_tpws`, root, disk)
	t.Cleanup(func() { mustRunShell(t, "cd %s; rmdir %s core/iblock_0", root, disk) })
	mustRunShell(t, `set -e; cd %s; mkdir %s %[2]s/tpgt_1 %[2]s/tpgt_1/lun/lun_1; ln -s %[1]s/%[3]s %[2]s/tpgt_1/lun/lun_1/disk; cd %[2]s/tpgt_1
		for name in authentication=0 generate_node_acls=1 cache_dynamic_acls=1 demo_mode_write_protect=0; do echo ${name#*=} >attrib/${name%%=*}; done
		mkdir np/127.0.0.1:3260; echo 1 >enable`, root, target, disk)
	t.Cleanup(func() {
		mustRunShell(t, "cd %s/%s; echo 0 >tpgt_1/enable; rm tpgt_1/lun/lun_1/disk; rmdir tpgt_1/lun/lun_1 tpgt_1/np/* tpgt_1; cd ..; rmdir %[1]s/%[2]s", root, target)
	})
	iscsitest.CompareWithBareDisk(t, at[0], "iscsi://127.0.0.1:3260/iqn.2020-01.org.example:bare/1", one, two)
}
