package dir_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
)

// inspect lets the pool inspect its volumes, and returns its warnings. It needs a synctest bubble.
func (v *testVolume) inspect() string {
	<-time.After(time.Minute)
	v.warnings()
	synctest.Wait()
	return v.warnings()
}

func (v *testVolume) warnings() (all string) {
	info, err := v.Info(v.t.Context())
	must(v.t, err)
	for _, note := range info.Notes {
		if strings.HasPrefix(note, cairn.WarningPrefix) {
			all += note
		}
	}
	return all
}

// openReleasedVolume unpacks a pool that release 0.5.0 has written last.
func openReleasedVolume(t *testing.T, name string) *testVolume {
	s, remove := newStorage(t, inMemoryDir(t))
	t.Cleanup(remove)
	v := &testVolume{t: t, size: 1 << 20, config: dir.Config{Path: s.(storage).Path, PoolID: poolID, Logger: slog.New(slog.DiscardHandler)}}
	packed, err := os.ReadFile(filepath.Join("testdata/release", name+".tar.gz"))
	must(t, err)
	unpacked, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	for files := tar.NewReader(unpacked); ; {
		header, err := files.Next()
		if err == io.EOF {
			break
		}
		must(t, err)
		data, err := io.ReadAll(files)
		if path := filepath.Join(v.config.Path, header.Name); header.FileInfo().IsDir() {
			must(t, os.Mkdir(path, 0o700))
		} else {
			must(t, errors.Join(err, os.WriteFile(path, data, 0o600)))
		}
	}
	v.restart()
	t.Cleanup(func() { must(t, v.Close()) })
	return v
}

// The second pool had copies of its maps until release 0.5.0 opened it, wrote to it and merged a layer.
func TestSnapshotsOfRelease050GetChecksumsAndSizes(t *testing.T) {
	contents := func(blocks map[int]byte) []byte {
		data := make([]byte, 1<<20)
		for n, value := range blocks {
			copy(data[n*block:], bytes.Repeat([]byte{value}, block))
		}
		return data
	}
	first, second := contents(map[int]byte{0: 'a', 1: 'a', 2: 'a', 200: 'a'}), contents(map[int]byte{0: 'b', 1: 'a', 2: 'a', 3: 'b', 200: 'a'})
	for _, name := range []string{"layers-0.5.0", "layers-rolled-back-to-0.5.0"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v := openReleasedVolume(t, name)
				v.checkSnapshot("full", first)
				v.checkSnapshot("s1", first)
				v.write('d', block, 2*block)
				if warnings := v.inspect(); warnings != "" {
					t.Errorf("false alarm: %s", warnings)
				}
				v.restart()
				must(t, errors.Join(os.Truncate(v.path("layers/1.map"), 0), os.Remove(v.path("layers/2.map")), os.Truncate(v.path("snapshots/full/disk"), block)))
				if _, err := dir.ReadVolumeSnapshot(v.path("snapshots/s1")); !errors.Is(err, cairn.ErrCorrupt) {
					t.Errorf("a tool reads a damaged map: %v", err)
				}
				v.checkSnapshot("s1", first)
				v.checkSnapshot("s2", second)
				if warnings := v.inspect(); !strings.Contains(warnings, "snapshot full was truncated") {
					t.Errorf("warnings: %q", warnings)
				}
			})
		})
	}
}

func TestCopiesOfMapsSurviveRestartsAndReceives(t *testing.T) {
	from, to := newTestVolume(t, testVolumeSize).create(), newTestVolume(t, testVolumeSize)
	var spec drivers.SendSpec
	want := from.live()
	for i, snap := range []cairn.SnapshotID{"s1", "s2", "s3"} {
		spec = drivers.SendSpec{Snapshot: snap, Base: spec.Snapshot, Version: 5}
		from.snapshot(snap, true)
		must(t, to.receive(spec, true, from.send(spec)))
		from.write(byte(i+1), block, 0)
		to.restart()
	}
	must(t, os.Truncate(to.path("layers/1.map"), 0))
	to.checkSnapshot("s1", want)
}

func TestDamagedSnapshotIsReportedAndNotCopied(t *testing.T) {
	truncate := func(path string) error { return os.Truncate(path, block) }
	for name, c := range map[string]struct {
		isLayered, isReceived bool
		file                  string
		damage                func(string) error
	}{
		"truncated copy":          {false, false, "snapshots/s/disk", truncate},
		"truncated received copy": {false, true, "snapshots/s/disk", truncate},
		"deleted copy":            {false, false, "snapshots/s/disk", os.Remove},
		"truncated layer":         {true, false, "layers/1.blocks", truncate},
		"deleted layer":           {true, false, "layers/1.blocks", os.Remove},
		"map with another bit":    {true, false, "layers/1.map", func(path string) error { return os.WriteFile(path, []byte{0b1011}, 0o600) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, spec := t.Context(), drivers.SendSpec{Snapshot: "s"}
				v := newTestVolume(t, testVolumeSize).create()
				v.write(1, 4*block, 0)
				v.snapshot("s", c.isLayered)
				if c.isReceived {
					stream := v.send(spec)
					v = newTestVolume(t, testVolumeSize)
					must(t, v.receive(spec, false, stream))
				}
				v.write(2, 2*block, 0)
				v.size *= 2 // An older snapshot may be smaller.
				must(t, v.Resize(ctx, "v", 1, v.size))
				v.restart()
				live := v.live()
				must(t, c.damage(v.path(c.file)))

				clone := v.spec(false)
				clone.ID = "clone"
				_, cloneErr := v.Clone(ctx, clone, "v", "s")
				if revertErr := v.Revert(ctx, "v", 1, "s"); cloneErr == nil || revertErr == nil || !bytes.Equal(v.live(), live) {
					t.Errorf("Clone: %v; Revert: %v; want errors and unchanged data", cloneErr, revertErr)
				}
				if warnings := v.inspect(); !strings.Contains(warnings, "replica v (): snapshot s is damaged") {
					t.Errorf("warnings: %q", warnings)
				}
				must(t, v.DeleteSnapshot(ctx, "v", 1, "s"))
				if warnings := v.warnings() + v.inspect(); warnings != "" {
					t.Errorf("warnings after the deletion: %q", warnings)
				}
			})
		})
	}
}

func TestTruncatedBaseGivesStandbyNoWrongData(t *testing.T) {
	for _, isLayered := range []bool{false, true} {
		from, to := newTestVolume(t, testVolumeSize).create(), newTestVolume(t, testVolumeSize)
		from.write(1, 4*block, 0)
		from.snapshot("s1", false)
		must(t, to.receive(drivers.SendSpec{Snapshot: "s1"}, false, from.send(drivers.SendSpec{Snapshot: "s1"})))
		from.write(0, block, 2*block)
		from.snapshot("s2", isLayered)
		must(t, os.Truncate(from.path("snapshots/s1/disk"), block))
		checkErrorIs(t, "Send", from.Send(t.Context(), "v", drivers.SendSpec{Snapshot: "s1"}, io.Discard), cairn.ErrCorrupt)

		spec := drivers.SendSpec{Snapshot: "s2", Base: "s1", Version: 5}
		must(t, to.receive(spec, false, from.send(spec)))
		to.checkSnapshot("s2", from.live())

		from.snapshot("s3", isLayered)
		must(t, os.Truncate(to.path("snapshots/s2/disk"), block))
		spec.Snapshot, spec.Base = "s3", "s2"
		checkErrorIs(t, "Receive", to.receive(spec, false, from.send(spec)), cairn.ErrPrecondition)
	}
}

func TestPassingErrorOfInspectionIsNoDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newTestVolume(t, testVolumeSize).create()
		v.snapshot("s", true)
		ref := v.path("snapshots/s/layer")
		must(t, errors.Join(os.Rename(ref, ref+".saved"), os.Mkdir(ref, 0o700)))
		if warnings := v.inspect(); !strings.Contains(warnings, "cannot check its snapshots") {
			t.Errorf("warnings: %q", warnings)
		}
		must(t, errors.Join(os.Remove(ref), os.Rename(ref+".saved", ref)))
		<-time.After(10 * time.Second)
		v.warnings()
		if synctest.Wait(); v.warnings() != "" {
			t.Errorf("warnings after the error has passed: %q", v.warnings())
		}
	})
}
