//go:build lab

package lio

import (
	"cmp"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
)

func newVolume(t *testing.T) drivers.ExportSpec {
	return drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 64 << 20, Root: newBackingFile(t),
		Rules: []cairn.AccessRule{drivertest.VolumeRule("web1", cairn.AccessRW)},
	}
}

func TestLabReservationsSurviveExportChanges(t *testing.T) {
	spec := newVolume(t)
	dir, err := CreateReservationDir()
	if err != nil {
		t.Fatal(err)
	}
	// Remove the reservation directory, so that it cannot affect TestLabLibiscsiSuite. That test
	// compares with a plain LIO disk, whose second host needs no password.
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	start := func() *iscsi.Exporter { return newExporter(t, allowAllGuard{}) }
	iscsitest.CheckReservations(t, start(), spec, start)
}

func TestLabInitiatorNamesIgnoreCase(t *testing.T) {
	spec := newVolume(t)
	iscsitest.CheckInitiatorCase(t, newExporter(t, allowAllGuard{}), spec)
}

// TestLabSectorSize checks each sector size on a file and on devices with small and large sectors.
func TestLabSectorSize(t *testing.T) {
	spec := newVolume(t)
	e, file := newExporter(t, allowAllGuard{}), spec.Root
	for _, device := range []int64{0, 512, 4096} {
		if device != 0 {
			loop := mustRunShell(t, "losetup --find --show --sector-size %d %s", device, file)
			t.Cleanup(func() { mustRunShell(t, "losetup --detach %s", loop) })
			spec.Root = loop
		}
		for _, spec.SectorSize = range []int64{0, 512, 4096} {
			if got, want := iscsitest.CheckSectorSize(t, e, spec), cmp.Or(spec.SectorSize, device, 512); got.SectorSize != want {
				t.Errorf("sector size %d on device sectors of %d: hosts see %d, want %d", spec.SectorSize, device, got.SectorSize, want)
			}
		}
	}
}
