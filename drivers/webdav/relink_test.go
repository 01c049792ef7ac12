package webdav

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn/drivers"
)

func TestHardLinksStayOneFileAfterPowerFailure(t *testing.T) {
	names := []string{"a", "b", "d/c"}
	for name, c := range map[string]struct {
		undone []string // the names whose renames the power failure loses
		isRed  bool
	}{
		"no rename is lost":    {nil, true},
		"the last is lost":     {names[2:], true},
		"the first are lost":   {names[:2], true},
		"all renames are lost": {names, false},
	} {
		t.Run(name, func(t *testing.T) {
			f, saved := newFixtureWithSizeLimit(t, 1<<20), t.TempDir()
			f.writeFile("a", "contents")
			f.writeFile("other", "contents")
			f.link("a", "b", "d/c")
			f.must(os.Link(f.pathOf("a"), filepath.Join(saved, "snapshot")))
			f.mustExport()
			expectUnchanged, original := f.snapshot(), f.stateOf("a").stat.Ino
			// The records that are durable before the first rename survive.
			var records []string
			f.e.disk.sync = func(file *os.File) (err error) {
				if file.Name() == f.spec.Staging+"/." && f.stateOf("a").stat.Ino == original {
					records, err = filepath.Glob(filepath.Join(f.spec.Staging, "*"+drivers.RecoverySuffix))
					for _, path := range records {
						err = errors.Join(err, os.Link(path, filepath.Join(saved, filepath.Base(path))))
					}
				}
				return err
			}
			f.expectProppatch(200, "/a", setColour)
			f.expectEmptyStaging()
			f.must(f.e.Unexport(f.ctx, f.spec.ID))
			for _, path := range records {
				f.must(os.Rename(filepath.Join(saved, filepath.Base(path)), path))
			}
			for _, name := range c.undone {
				f.must(errors.Join(os.Remove(f.pathOf(name)), os.Link(filepath.Join(saved, "snapshot"), f.pathOf(name))))
			}

			f.mustExport()
			for _, name := range names {
				if f.expectFileContent(name, "contents"); (f.stateOf(name).stat.Ino != original) != c.isRed {
					t.Errorf("%s is on the wrong side of the change", name)
				}
			}
			if c.isRed {
				f.expectOneRedFile(names...)
			}
			if f.stateOf("other").stat.Ino == f.stateOf("a").stat.Ino {
				t.Error("another file has become a link")
			}
			expectUnchanged()
			f.expectEmptyStaging()
			f.checkTrackedUsage()
		})
	}
}
