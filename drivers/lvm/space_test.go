package lvm_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
)

// TestNearlyFull: the operator is told at 80%, and from 90% on there are no new volumes, while those that are there go on.
func TestNearlyFull(t *testing.T) {
	const size = 100 << 20
	m, _, remove := simulate(t, size)
	t.Cleanup(remove)
	p, err := lvm.Open(t.Context(), storage{m}.config(nil))
	must(t, err)
	spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock}
	object, err := p.Create(t.Context(), spec)
	must(t, err)
	for _, step := range []struct {
		written int64
		note    bool
		refused error
	}{
		{70 << 20, false, nil}, {85 << 20, true, nil}, {95 << 20, true, cairn.ErrNoSpace},
	} {
		must(t, fill(object.Root, step.written))
		info, err := p.Info(t.Context())
		must(t, err)
		if noted := strings.Contains(strings.Join(info.Notes, ""), "run: lvextend -l +10%LV data/pool"); noted != step.note || info.Total != size || info.Free > size-step.written {
			t.Errorf("with %d bytes written: %+v; want a note: %t", step.written, info, step.note)
		}
		spec.ID = "r2"
		if _, err := p.Create(t.Context(), spec); !errors.Is(err, step.refused) {
			t.Errorf("Create with %d bytes written: %v; want %v", step.written, err, step.refused)
		}
		_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
		must(t, err)
		must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
		must(t, p.Delete(t.Context(), "r2", 1))
	}
}

// TestMetadataNearlyFull: the operator is told before LVM refuses snapshots.
func TestMetadataNearlyFull(t *testing.T) {
	m, _, remove := simulate(t, 100<<20)
	t.Cleanup(remove)
	p, err := lvm.Open(t.Context(), storage{m}.config(nil))
	must(t, err)
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock})
	must(t, err)
	for percent, want := range map[float64]struct{ note, cuts bool }{50: {false, true}, 70: {true, true}, 76: {true, false}} {
		m.Runner.(*lvmsim.LVM).FillMetadata(percent)
		info, err := p.Info(t.Context())
		must(t, err)
		noted := strings.Contains(strings.Join(info.Notes, ""), "run: lvextend --poolmetadatasize +256M data/pool")
		_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
		if noted != want.note || (err == nil) != want.cuts {
			t.Errorf("with metadata %.0f%% full: note %t, snapshot: %v; want %+v", percent, noted, err, want)
		}
		must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
	}
}

// TestGroupMetadataNearlyFull: a thin pool warns before its volume group has no room for another volume.
func TestGroupMetadataNearlyFull(t *testing.T) {
	l := newLuck(t)
	for percent, want := range map[int]bool{0: false, 79: false, 81: true, 100: true} {
		l.sim.FillGroupMetadata(percent)
		info, err := l.p.Info(t.Context())
		must(t, err)
		if hasWarning(info, "--metadatasize") != want {
			t.Errorf("%d%% full: notes %q; want a warning: %t", percent, info.Notes, want)
		}
	}
}

// fill writes to the first bytes of a device.
func fill(root string, size int64) error {
	f, err := os.OpenFile(root, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(strings.Repeat("x", int(size))))
	return errors.Join(err, f.Close())
}
