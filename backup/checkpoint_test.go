package backup

import (
	"errors"
	"os"
	"testing"

	"github.com/cairn-storage/cairn/backup/internal/pieces"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// failingDisk fails the writes beyond 2 GiB once a checkpoint is saved.
type failingDisk struct {
	*os.File
	saved chan struct{}
}

func (d failingDisk) WriteAt(p []byte, offset int64) (int, error) {
	if offset < 2<<30 {
		return d.File.WriteAt(p, offset)
	}
	<-d.saved
	return 0, os.ErrClosed
}

func TestInterruptedRestoreContinues(t *testing.T) {
	r, volume, restored := newRepository(t), newRecordedFile(t, 3<<30), newRecordedFile(t, 3<<30)
	volume.write(0, 1<<30, 2<<30)
	b, err := volume.backUp(r, 1)
	must(t, err)
	m, err := r.readManifest(t.Context(), b)
	must(t, err)
	old, err := blockfile.OpenDevice(restored.Name(), true)
	must(t, err)
	defer old.Close()

	var last string
	disk := failingDisk{restored.File, make(chan struct{})}
	err = r.restoreDirectories(t.Context(), b, m, m.Split(pieces.Size), &sparseWriter{ctx: t.Context(), to: disk, saveCheckpoint: func(text string) error {
		if last = text; text[0] == '2' { // 2 GiB
			close(disk.saved)
		}
		return nil
	}})
	if !errors.Is(err, os.ErrClosed) {
		t.Fatalf("the first attempt: %v", err)
	}
	calls := countCalls(t)
	for _, attempt := range []struct {
		name      string
		lost      drivers.Range
		wantDumps int
	}{
		{"the data is there", drivers.Range{Start: 2 << 30, End: 3 << 30}, 1},
		{"the replica has lost a block", drivers.Range{End: 4096}, 1 + 3},
	} {
		restored.trim(attempt.lost)
		must(t, r.restoreDirectories(t.Context(), b, m, m.Split(pieces.Size), &sparseWriter{ctx: t.Context(), to: restored, old: old, overwrite: true, checkpoint: last}))
		if volume.expectEqual(t, restored); calls(" dump ") != attempt.wantDumps {
			t.Errorf("%s: %d dumps in total, want %d", attempt.name, calls(" dump "), attempt.wantDumps)
		}
	}
}
