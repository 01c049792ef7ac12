package tgt

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
)

func TestNativeReservationsSurviveExportChanges(t *testing.T) {
	requirePrograms(t, "tgtd")
	e, _ := newExporter(t, allowAllGuard{})
	iscsitest.CheckReservations(t, e, newVolumeSpec(t), nil)
}

func TestNativeInitiatorNamesIgnoreCase(t *testing.T) {
	requirePrograms(t, "tgtd")
	e, _ := newExporter(t, allowAllGuard{})
	iscsitest.CheckInitiatorCase(t, e, newVolumeSpec(t))
}

func TestNativeSectorSize(t *testing.T) {
	requirePrograms(t, "tgtd")
	e, _ := newExporter(t, allowAllGuard{})
	for size, want := range map[int64]int64{0: 512, 512: 512, 4096: 4096} {
		spec := newVolumeSpec(t)
		spec.SectorSize = size
		if got := iscsitest.CheckSectorSize(t, e, spec); got.SectorSize != want || !got.CanDiscard {
			t.Errorf("file with sector size %d: %+v; want sectors of %d, and discards", size, got, want)
		}
	}
}

// TestNativeDeviceHasSmallSectorsButNoDiscard checks that hosts can use 512-byte sectors on a
// device with 4 KiB sectors, and that they are offered no discards.
func TestNativeDeviceHasSmallSectorsButNoDiscard(t *testing.T) {
	requirePrograms(t, "tgtd", "losetup")
	if _, err := os.Stat("/dev/loop-control"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and loop devices")
	}
	spec := newVolumeSpec(t)
	out, err := exec.Command("losetup", "--find", "--show", "--sector-size", "4096", spec.Root).Output()
	if err != nil {
		t.Fatal(err)
	}
	spec.Root, spec.SectorSize = strings.TrimSpace(string(out)), 512
	t.Cleanup(func() {
		if err := exec.Command("losetup", "--detach", spec.Root).Run(); err != nil {
			t.Error(err)
		}
	})
	e, _ := newExporter(t, allowAllGuard{})
	if got := iscsitest.CheckSectorSize(t, e, spec); got.CanDiscard {
		t.Errorf("%+v: discards are offered on a block device", got)
	}
}

// TestNativeLateLoginCannotWrite checks that a login which started before a snapshot or a detach
// cannot write during the snapshot or after the detach.
func TestNativeLateLoginCannotWrite(t *testing.T) {
	requirePrograms(t, "tgtd")
	for _, change := range []string{"snapshot", "detach"} {
		t.Run(change, func(t *testing.T) {
			t.Parallel()
			e, _ := newExporter(t, allowAllGuard{})
			spec, slow := newVolumeSpec(t), drivertest.VolumeRule("slow", cairn.AccessRW)
			spec.Rules = append(spec.Rules, slow)
			at, err := e.Export(t.Context(), spec)
			if err != nil {
				t.Fatal(err)
			}
			session, err := iscsitest.Authenticate(t, at[0], slow)
			if err != nil {
				t.Fatal(err)
			}
			resume := func() {}
			if change == "snapshot" {
				resume, err = e.Quiesce(t.Context(), spec.ID)
			} else {
				spec.Rules = spec.Rules[:1]
				_, err = e.Export(t.Context(), spec)
			}
			if err != nil {
				t.Fatal(err)
			}
			if session.FinishLogin() == nil {
				if status, err := session.Write(0, 512, 'x'); status == iscsitest.StatusGood && err == nil {
					t.Error("the slow host has written")
				}
			}
			resume()
			if session, err = iscsitest.Connect(t, at[0], spec.Rules[0]); err != nil {
				t.Fatal(err)
			}
			if status, err := session.Write(0, 512, 'a'); status != iscsitest.StatusGood || err != nil {
				t.Errorf("write of the other host: status %#x, %v", status, err)
			}
		})
	}
}
