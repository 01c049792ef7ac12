//go:build lab

package lio

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// TestLabMultipathSurvivesPathFailure connects a host to a volume through two portals. Both paths
// must report the same WWID and ALUA state, and dm-multipath must continue on one path when the
// other fails.
func TestLabMultipathSurvivesPathFailure(t *testing.T) {
	portals := []netip.AddrPort{netip.MustParseAddrPort("127.0.1.1:3260"), netip.MustParseAddrPort("127.0.1.2:3260")}
	disk := newBackingFile(t)
	server, err := New(t.Context(), Config{Listen: portals, Logger: slog.New(slog.NewTextHandler(t.Output(), nil))})
	if err != nil {
		t.Fatal(err)
	}
	spec := drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b2", Epoch: 1, Size: 64 << 20, Root: disk,
		Rules: []cairn.AccessRule{drivertest.VolumeRule("web1", cairn.AccessRW)},
	}
	e := iscsi.NewExporter(iscsi.Config{Server: server, Portals: portals, Secrets: drivertest.VolumeSecret, Guard: allowAllGuard{}, Logger: slog.Default()})
	if _, err := e.Export(t.Context(), spec); err != nil {
		t.Fatal(err)
	}
	startInitiator(t, spec.Rules[0].Initiator)
	var table strings.Builder
	for _, at := range portals {
		node := addInitiatorNode(t, spec, at)
		// Fail a lost path quickly; multipath hides the error.
		setSessionOption(t, node, "timeo.replacement_timeout", "1")
		mustRunShell(t, "%s --login; udevadm settle", node)
		device := mustRunShell(t, "readlink -f /dev/disk/by-path/ip-%s-*", at)
		if name := mustRunShell(t, "cat /sys/block/$(basename %s)/device/wwid", device); name != "naa."+iscsi.DiskOf(spec).NAA {
			t.Errorf("WWID through portal %s = %s", at, name)
		}
		// Hosts may query a path's state but not change it.
		if state := mustRunShell(t, "sg_rtpg --decode %s; sg_inq %s", device, device); !strings.Contains(state, "active/optimized") || !strings.Contains(state, "TPGS=1") {
			t.Errorf("unexpected ALUA state through portal %s:\n%s", at, state)
		}
		table.WriteString(" " + mustRunShell(t, "cat /sys/block/$(basename %s)/dev", device) + " 1")
	}
	mustRunShell(t, "modprobe -a dm-multipath dm-round-robin; dmsetup create both --table '0 131072 multipath 0 0 1 1 round-robin 0 2 1%s'", table.String())
	t.Cleanup(func() { mustRunShell(t, "dmsetup remove --retry both") })
	mustRunShell(t, "mkfs.ext4 -q /dev/mapper/both; mkdir -p /run/both; mount /dev/mapper/both /run/both")
	t.Cleanup(func() { mustRunShell(t, "umount /run/both") })
	mustRunShell(t, "head -c 8M /dev/urandom >/run/both/file; sync")
	sum := mustRunShell(t, "sha256sum </run/both/file")

	mustRunShell(t, "ip route add blackhole 127.0.1.1/32 table local; ss -K dst 127.0.1.1")
	mustRunShell(t, "head -c 8M /dev/urandom >/run/both/more; sync; echo 3 >/proc/sys/vm/drop_caches")
	if again := mustRunShell(t, "sha256sum </run/both/file"); again != sum {
		t.Error("the file's contents changed after one path failed")
	}
	if paths := mustRunShell(t, "dmsetup status both"); !strings.Contains(paths, " F ") || !strings.Contains(paths, " A ") {
		t.Errorf("the host has the paths %s; want a failed and an active one", paths)
	}
}
