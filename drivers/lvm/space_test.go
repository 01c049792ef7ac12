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

// TestNearlyFullPoolWarnsThenRejectsVolumes checks that the pool warns at 80% and rejects new
// volumes from 90%, while existing volumes keep working.
func TestNearlyFullPoolWarnsThenRejectsVolumes(t *testing.T) {
	t.Parallel()
	const size = 100 << 20
	m, _, remove := newSimMachine(t, size)
	t.Cleanup(remove)
	p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock}
	object, err := p.Create(t.Context(), spec)
	must(t, err)
	for _, step := range []struct {
		written int64
		note    bool
		wantErr error
	}{
		{70 << 20, false, nil}, {85 << 20, true, nil}, {95 << 20, true, cairn.ErrNoSpace},
	} {
		must(t, fillDevice(object.Root, step.written))
		must(t, p.CheckDisk(t.Context()))
		info, err := p.Info(t.Context())
		must(t, err)
		if noted := strings.Contains(strings.Join(info.Notes, ""), "run: lvextend -l +10%LV data/pool"); noted != step.note || info.Total != size || info.Free > size-step.written {
			t.Errorf("with %d bytes written: %+v; want a note: %t", step.written, info, step.note)
		}
		spec.ID = "r2"
		if _, err := p.Create(t.Context(), spec); !errors.Is(err, step.wantErr) {
			t.Errorf("Create with %d bytes written: %v; want %v", step.written, err, step.wantErr)
		}
		_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
		must(t, err)
		must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
		must(t, p.Delete(t.Context(), "r2", 1))
	}
}

// TestNearlyFullPoolMetadataWarns checks that the pool warns before LVM starts to reject snapshots.
func TestNearlyFullPoolMetadataWarns(t *testing.T) {
	m, _, remove := newSimMachine(t, 100<<20)
	t.Cleanup(remove)
	p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
	must(t, err)
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock})
	must(t, err)
	for percent, want := range map[float64]struct{ note, canSnapshot bool }{50: {false, true}, 70: {true, true}, 76: {true, false}} {
		m.Runner.(*lvmsim.LVM).FillMetadata(percent)
		info, err := p.Info(t.Context())
		must(t, err)
		noted := strings.Contains(strings.Join(info.Notes, ""), "run: lvextend --poolmetadatasize +256M data/pool")
		_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
		if noted != want.note || (err == nil) != want.canSnapshot {
			t.Errorf("with metadata %.0f%% full: note %t, snapshot: %v; want %+v", percent, noted, err, want)
		}
		must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
	}
}

// TestNearlyFullVGMetadataWarns checks that a thin pool warns before the metadata area of its
// volume group is full.
func TestNearlyFullVGMetadataWarns(t *testing.T) {
	l := newFixture(t)
	for percent, want := range map[int]bool{0: false, 79: false, 81: true, 100: true} {
		l.sim.FillGroupMetadata(percent)
		info, err := l.p.Info(t.Context())
		must(t, err)
		if hasWarning(info, "--metadatasize") != want {
			t.Errorf("%d%% full: notes %q; want a warning: %t", percent, info.Notes, want)
		}
	}
}

// fillDevice writes size bytes to the start of a device.
func fillDevice(root string, size int64) error {
	f, err := os.OpenFile(root, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(strings.Repeat("x", int(size))))
	return errors.Join(err, f.Close())
}

func TestRoundSizeCountsWholeExtents(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct{ size, want int64 }{
		"whole extents":     {16 * mib, 16 * mib},
		"part of an extent": {17 * mib, 20 * mib},
		"below the device":  {mib, 8 * mib},
	} {
		t.Run(name, func(t *testing.T) {
			m, _, remove := newSimMachine(t, 60*gib)
			defer remove()
			p, err := lvm.Open(t.Context(), storage{m}.poolConfig(nil))
			must(t, err)
			_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 8 * mib, Format: cairn.FormatBlock})
			must(t, err)
			if got, err := p.RoundSize(t.Context(), "r1", c.size); got != c.want || err != nil {
				t.Errorf("RoundSize(%d) = %d, %v, want %d", c.size, got, err, c.want)
			}
		})
	}
}
