package iscsitest

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustExport(t *testing.T, e *iscsi.Exporter, spec drivers.ExportSpec) cairn.ExportLocation {
	t.Helper()
	at, err := e.Export(t.Context(), spec)
	must(t, err)
	return at[0]
}

func mustConnect(t *testing.T, at cairn.ExportLocation, as cairn.AccessRule) *Session {
	t.Helper()
	s, err := Connect(t, at, as)
	must(t, err)
	return s
}

func checkWriteStatus(t *testing.T, what string, s *Session, want byte) {
	t.Helper()
	if status, err := s.Write(0, cairn.DefaultSectorSize, 'a'); status != want || err != nil {
		t.Fatalf("%s: write: status %#x, %v; want status %#x", what, status, err, want)
	}
}

// CheckReservations checks that a persistent reservation keeps fencing a host through every change
// of an exported volume. spec.Root must be a file. The restart function returns the exporter of a
// new process. Pass nil for a server that loses reservations on a restart and ties registrations to
// a session.
func CheckReservations(t *testing.T, e *iscsi.Exporter, spec drivers.ExportSpec, restart func() *iscsi.Exporter) {
	const key = 7
	holder, fenced, third := drivertest.VolumeRule("holder", cairn.AccessRW), drivertest.VolumeRule("fenced", cairn.AccessRW), drivertest.VolumeRule("third", cairn.AccessRW)
	spec.Rules = []cairn.AccessRule{holder, fenced}
	at := mustExport(t, e, spec)
	attach := func(rules ...cairn.AccessRule) func() {
		return func() { spec.Rules = rules; mustExport(t, e, spec) }
	}
	session := mustConnect(t, at, holder)
	must(t, session.PersistentReserveOut(RegisterIgnoreKey, RegistrantsOnly, 0, key))
	must(t, session.PersistentReserveOut(Reserve, RegistrantsOnly, key, 0))
	for _, step := range []struct {
		name   string
		change func()
	}{
		{"no change", attach(holder, fenced)},
		{"snapshot", func() {
			resume, err := e.Quiesce(t.Context(), spec.ID)
			must(t, err)
			resume()
		}},
		{"extend", func() {
			spec.Size *= 2
			must(t, os.Truncate(spec.Root, spec.Size))
			mustExport(t, e, spec)
		}},
		{"restart", func() {
			if restart != nil {
				e = restart()
				mustExport(t, e, spec)
			}
		}},
		{"attach another host", attach(third, holder, fenced)},
		{"detach that host", attach(holder, fenced)},
		{"detach the holder", attach(fenced)},
		{"attach the holder again", attach(fenced, holder)},
	} {
		step.change()
		session := mustConnect(t, at, fenced)
		checkWriteStatus(t, step.name+": fenced host", session, StatusReservationConflict)
		if got, err := session.Capacity(); got.Size != spec.Size || err != nil {
			t.Fatalf("%s: capacity %+v, %v; want %d bytes", step.name, got, err, spec.Size)
		}
		if !slices.ContainsFunc(spec.Rules, func(r cairn.AccessRule) bool { return r.ID == holder.ID }) {
			if _, err := Connect(t, at, holder); err == nil {
				t.Fatalf("%s: the detached host can log in", step.name)
			}
			continue
		}
		session = mustConnect(t, at, holder)
		if restart == nil {
			must(t, session.PersistentReserveOut(RegisterIgnoreKey, RegistrantsOnly, 0, key))
		}
		checkWriteStatus(t, step.name+": holder", session, StatusGood)
	}
}

// CheckInitiatorCase checks that a host whose initiator name has upper-case letters can log in with
// that name and with its lower-case form.
func CheckInitiatorCase(t *testing.T, e *iscsi.Exporter, spec drivers.ExportSpec) {
	rule, other := drivertest.VolumeRule("db1", cairn.AccessRW), drivertest.VolumeRule("db2", cairn.AccessRW)
	rule.Initiator = "iqn.1991-05.com.microsoft:WIN-DB1"
	lower := rule
	lower.Initiator = strings.ToLower(rule.Initiator)
	spec.Rules = []cairn.AccessRule{rule, other}
	at := mustExport(t, e, spec)
	for _, as := range []cairn.AccessRule{rule, lower} {
		checkWriteStatus(t, as.Initiator, mustConnect(t, at, as), StatusGood)
	}
	spec.Rules = []cairn.AccessRule{other}
	mustExport(t, e, spec)
	for _, as := range []cairn.AccessRule{rule, lower} {
		if _, err := Connect(t, at, as); err == nil {
			t.Errorf("%s logs in after it was detached", as.Initiator)
		}
	}
}

// CheckSectorSize checks that hosts see spec.SectorSize and can address the volume's last sector
// with it. It removes the export and returns the capacity that hosts saw.
func CheckSectorSize(t *testing.T, e *iscsi.Exporter, spec drivers.ExportSpec) Capacity {
	t.Helper()
	session := mustConnect(t, mustExport(t, e, spec), spec.Rules[0])
	got, err := session.Capacity()
	if err != nil || got.Size != spec.Size || spec.SectorSize != 0 && got.SectorSize != spec.SectorSize {
		t.Fatalf("capacity %+v, %v; want %d bytes in sectors of %d", got, err, spec.Size, spec.SectorSize)
	}
	fill := byte('a' + got.SectorSize/cairn.DefaultSectorSize)
	if status, err := session.Write(uint32(got.Size/got.SectorSize-1), int(got.SectorSize), fill); status != StatusGood || err != nil {
		t.Fatalf("write to the last sector: status %#x, %v", status, err)
	}
	must(t, e.Unexport(t.Context(), spec.ID))
	disk, err := os.Open(spec.Root)
	must(t, err)
	defer disk.Close()
	// Drop the device's cached pages before reading it. The target's writes bypass the page cache,
	// and udev may keep stale pages alive by holding the device open.
	must(t, unix.Fadvise(int(disk.Fd()), 0, 0, unix.FADV_DONTNEED))
	last := make([]byte, got.SectorSize)
	if _, err := disk.ReadAt(last, got.Size-got.SectorSize); err != nil || bytes.Count(last, []byte{fill}) != len(last) {
		t.Errorf("the last sector starts with %q, %v; want it full of %q", last[:8], err, fill)
	}
	return got
}
