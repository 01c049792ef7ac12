package dir_test

import (
	"errors"
	"os"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestCrashSweepOfVolumes(t *testing.T) {
	drivertest.CrashSweep(t, newHarness(inMemoryDir(t)).OfVolumes())
}

func TestConformanceOfVolumes(t *testing.T) {
	t.Parallel()
	drivertest.Conformance(t, newHarness(t.TempDir()).OfVolumes())
}

// A volume whose disk image is truncated or missing must be reported as corrupt, and never be
// re-created or extended.
func TestLostDiskImageIsCorrupt(t *testing.T) {
	for name, lose := range map[string]func(disk string) error{
		"truncated": func(disk string) error { return os.Truncate(disk, gib/2) },
		"gone":      os.Remove,
		"directory": func(disk string) error { return errors.Join(os.Remove(disk), os.Mkdir(disk, 0o700)) },
	} {
		t.Run(name, func(t *testing.T) {
			p, _ := openTestPool(t, nil)
			spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib, Format: cairn.FormatBlock}
			object, err := p.Create(t.Context(), spec)
			must(t, err)
			must(t, lose(object.Root))
			_, err = p.Stat(t.Context(), "r1")
			checkErrorIs(t, "Stat", err, cairn.ErrCorrupt)
			_, err = p.Create(t.Context(), spec)
			checkErrorIs(t, "Create", err, cairn.ErrCorrupt)
			checkErrorIs(t, "Resize", p.Resize(t.Context(), "r1", 1, 2*gib), cairn.ErrCorrupt)
			must(t, p.Delete(t.Context(), "r1", 1))
		})
	}
}
