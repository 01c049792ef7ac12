package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup/internal/pieces"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// recordedFile is a sparse volume that lists its changes and counts its reads.
type recordedFile struct {
	*os.File
	t       *testing.T
	size    int64
	changes []drivers.Range
	read    atomic.Int64
	readErr error
	missed  []byte // a mark that the record does not know
}

func newRecordedFile(t *testing.T, size int64) *recordedFile {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "volume.raw"))
	must(t, err)
	t.Cleanup(func() { must(t, file.Close()) })
	f := &recordedFile{File: file, t: t}
	f.resize(size)
	return f
}

func (f *recordedFile) Size() int64 { return f.size }

func (f *recordedFile) DataRanges(r drivers.Range) ([]drivers.Range, error) {
	return blockfile.DataRanges(f.File, r, 0)
}

func (f *recordedFile) ReadAt(p []byte, offset int64) (int, error) {
	if f.read.Add(int64(len(p))); f.readErr != nil {
		return 0, f.readErr
	}
	return f.File.ReadAt(p, offset)
}

func (f *recordedFile) Mark(context.Context) []byte { return []byte(strconv.Itoa(len(f.changes))) }

func (f *recordedFile) VisitChangesSince(_ context.Context, mark []byte, visit func(drivers.Range)) error {
	if bytes.Equal(mark, f.missed) {
		visit(drivers.Range{End: f.size})
		return nil
	}
	first, err := strconv.Atoi(string(mark))
	for _, r := range f.changes[first:] {
		visit(r)
	}
	return err
}

func (f *recordedFile) resize(size int64) {
	f.size = size
	must(f.t, f.Truncate(size))
}

// write puts 8 KiB of new data at each offset.
func (f *recordedFile) write(offsets ...int64) {
	for _, offset := range offsets {
		data := make([]byte, 8<<10)
		_, _ = rand.Read(data) // rand.Read never fails.
		_, err := f.WriteAt(data, offset)
		must(f.t, err)
		f.changes = append(f.changes, drivers.Range{Start: offset, End: offset + int64(len(data))})
	}
}

func (f *recordedFile) trim(r drivers.Range) {
	must(f.t, blockfile.Punch(f.File, r))
	f.changes = append(f.changes, r)
}

func (f *recordedFile) describe(day int) Backup {
	return Backup{At: noonOnDay(day), Of: cairn.Share{ID: "v-1", Name: "db", Format: cairn.FormatBlock, Size: f.size}}
}

func (f *recordedFile) backUp(r *Repository, day int) (Backup, error) {
	b, err := r.savePieces(f.t.Context(), f.describe(day), f)
	if errors.Is(err, errNoMount) {
		f.t.Skipf("needs root and /dev/fuse: %v", err)
	}
	return b, err
}

func (f *recordedFile) expectEqual(t *testing.T, other *recordedFile) {
	t.Helper()
	here, err := f.DataRanges(drivers.Range{End: f.size})
	must(t, err)
	there, err := other.DataRanges(drivers.Range{End: f.size})
	must(t, err)
	for r := range block.Union(here, there, []drivers.Range{{Start: f.size - 1, End: f.size}}).Pieces(pieces.Size) {
		want, got := make([]byte, r.Len()), make([]byte, r.Len())
		_, err := f.File.ReadAt(want, r.Start)
		must(t, err)
		if _, err = other.File.ReadAt(got, r.Start); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("the restored volume differs in %v: %v", r, err)
		}
	}
}

// removePackOf deletes the pack that has the start of a piece, and rebuilds the index.
func removePackOf(t *testing.T, r *Repository, b Backup, offset string) {
	t.Helper()
	run := func(pattern string, args ...string) string {
		output, err := r.runRestic(t.Context(), resticCmd{args: args})
		must(t, err)
		found := regexp.MustCompile(pattern).FindSubmatch(output)
		if found == nil {
			t.Fatalf("restic %q printed %s", args, output)
		}
		return string(found[1])
	}
	tree := run(`"tree": "(\w+)"`, "cat", "snapshot", b.ID)
	for range 4 {
		tree = run(`"subtree":"(\w+)"`, "cat", "blob", tree)
	}
	blob := run(`"name":"0*`+offset+`".*?"content":\["(\w+)"`, "cat", "blob", tree)
	pack := run(`belongs to pack (\w+)`, "find", "--json=false", "--show-pack-id", "--blob", blob)
	must(t, os.Remove(filepath.Join(r.Location, "data", pack[:2], pack)))
	run("()", "rebuild-index")
}

func TestVolumeBackupReadsChangedPieces(t *testing.T) {
	t.Parallel()
	const piece, tail, size = pieces.Size, 1 << 20, 1 << 40
	r, volume, overwritten := newRepository(t), newRecordedFile(t, size+tail), newRecordedFile(t, 2*size)
	var last Backup
	for _, step := range []struct {
		name     string
		day      int
		change   func()
		wantRead int64
	}{
		{"empty", 1, func() { overwritten.write(0, 77<<30) }, 0},
		{"new data", 2, func() { volume.write(0, 300<<30, size) }, 2*piece + tail},
		{"no change", 3, func() {}, 0},
		{"a write to two pieces", 4, func() { volume.write(piece - 4096) }, 2 * piece},
		{"a trim of a part", 5, func() { volume.trim(drivers.Range{End: 4096}) }, piece},
		{"a trim of a piece", 6, func() { volume.trim(drivers.Range{Start: 300 << 30, End: 301 << 30}) }, 0},
		{"an extension", 7, func() { volume.resize(2 * size) }, piece},
		{"the parent has lost a piece", 8, func() { removePackOf(t, r, last, strconv.Itoa(piece)) }, -1},
		{"a write that a mirror misses", 9, func() { volume.write(0) }, piece},
		{"that mirror takes over without it", 10, func() {
			volume.missed, volume.changes = volume.Mark(t.Context()), volume.changes[:len(volume.changes)-1]
			_, err := volume.WriteAt(make([]byte, 8<<10), 0)
			must(t, err)
		}, piece},
		{"a month later", 38, func() {}, 3 * piece},
	} {
		t.Log(step.name)
		step.change()
		var err error
		last, err = volume.backUp(r, step.day)
		must(t, err)
		if read := volume.read.Swap(0); step.wantRead >= 0 && read != step.wantRead {
			t.Errorf("the backup has read %d bytes, want %d", read, step.wantRead)
		}
		must(t, r.copyToDisk(t.Context(), last.ID, overwritten.Name(), overwritten.size, &sparseWriter{overwrite: true}))
		volume.expectEqual(t, overwritten)
	}
}

func TestUnreadablePieceAbortsBackup(t *testing.T) {
	t.Parallel()
	r, volume := newRepository(t), newRecordedFile(t, 8<<20)
	_, err := volume.backUp(r, 1)
	must(t, err)
	volume.write(0)
	volume.readErr = cairn.ErrCorrupt
	if _, err := volume.backUp(r, 2); !errors.Is(err, errRead) || !errors.Is(err, volume.readErr) {
		t.Errorf("backup of an unreadable volume: %v", err)
	}
	if all, err := r.List(t.Context()); err != nil || len(all) != 1 {
		t.Errorf("List() = %v, %v; want only the first backup", all, err)
	}
}

// Both forms must restore with Cairn, and with the commands of the manual.
func TestFormsOfVolumeBackups(t *testing.T) {
	manual, err := os.ReadFile("../docs/operations/backup.md")
	must(t, err)
	for name, c := range map[string]struct {
		isUpgraded, canMount bool
		commands             string
	}{
		"pieces":         {true, true, `(?s)restic restore "\$ID".*?done`},
		"an older node":  {false, true, `restic dump "\$ID".*`},
		"no mount point": {true, false, `restic dump "\$ID".*`},
	} {
		t.Run(name, func(t *testing.T) {
			r, volume, restored, plain := newRepository(t), newRecordedFile(t, 17<<20), newRecordedFile(t, 17<<20), newRecordedFile(t, 0)
			volume.write(4096, 9<<20)
			if c.canMount {
				_, err := volume.backUp(r, 1)
				must(t, err)
			} else {
				// Only restic gets a usable directory for temporary files.
				program, err := tool.Find("restic")
				must(t, err)
				bin := t.TempDir()
				must(t, os.WriteFile(filepath.Join(bin, "restic"), []byte("#!/bin/sh\nTMPDIR="+bin+" exec "+program+` "$@"`), 0o700))
				t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
				t.Setenv("TMPDIR", filepath.Join(bin, "missing"))
			}
			store := &Store{CanSavePieces: func() bool { return c.isUpgraded }, Logger: slog.New(slog.DiscardHandler)}
			b, err := store.saveVolume(t.Context(), r, volume.describe(2), volume)
			must(t, err)
			must(t, r.RestoreVolume(t.Context(), b.ID, restored.Name(), restored.size))
			volume.expectEqual(t, restored)
			if allocated := allocatedBytes(t, restored.Name()); allocated > 1<<20 {
				t.Errorf("the restore has allocated %d bytes", allocated)
			}
			_, err = tool.NewMachine().Run(t.Context(), tool.Cmd{
				Name: "sh", Args: []string{"-ec", string(regexp.MustCompile(c.commands).Find(manual))}, Dir: filepath.Dir(plain.Name()),
				Env: []string{"ID=" + b.ID, "RESTIC_REPOSITORY=" + r.Location, "RESTIC_PASSWORD_FILE=" + r.PasswordFile, "RESTIC_CACHE_DIR=" + r.Cache},
			})
			must(t, err)
			volume.expectEqual(t, plain)
		})
	}
}
