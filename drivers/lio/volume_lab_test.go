//go:build lab

package lio

import (
	"cmp"
	"os"
	"testing"
	"time"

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

// TestLabRestoresTargetThatAnotherProgramChanged plays the actor, which exports a volume again if
// it is listed without its rules.
func TestLabRestoresTargetThatAnotherProgramChanged(t *testing.T) {
	spec, e, changed := newVolume(t), newExporter(t, allowAllGuard{}), make(chan struct{}, 1)
	e.StartChecking(func() { changed <- struct{}{} })
	t.Cleanup(func() { _ = e.Close() }) // Only the end of the checks matters.
	export := func() {
		locations, err := e.Export(t.Context(), spec)
		if err != nil {
			t.Fatal(err)
		}
		session, err := iscsitest.Connect(t, locations[0], spec.Rules[0])
		if err == nil {
			_, err = session.Capacity()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	export()
	for name, change := range map[string]string{
		"disabled": "echo 0 >enable",
		"cleared": `rm acls/*/lun_1/disk lun/lun_1/disk; rmdir acls/*/lun_1 acls/* lun/lun_1 np/*
			cd ../../..; rmdir iscsi/iqn.*/tpgt_1 iscsi/iqn.* core/fileio_*/*/`,
	} {
		mustRunShell(t, "cd %s/iscsi/iqn.*/tpgt_1; %s", root, change)
		select {
		case <-changed:
		case <-time.After(2 * time.Minute):
			t.Fatalf("%s: the exporter has not noticed the change", name)
		}
		if specs, err := e.Exports(t.Context()); err != nil || len(specs) != 1 || specs[0].Rules != nil {
			t.Fatalf("%s: Exports() = %v, %v; want the volume without rules", name, specs, err)
		}
		export()
	}
}
