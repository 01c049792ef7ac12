package volumefs_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// checkWithRepair runs xfs_repair on a disk that is not mounted, and returns its allocation groups.
func (f *fixture) checkWithRepair(d *disk) (groups uint32) {
	f.Helper()
	image, err := os.Create(filepath.Join(f.TempDir(), "image"))
	f.must(err)
	defer func() { f.must(image.Close()) }()
	f.must(image.Truncate(d.Size()))
	for offset, data := range d.current {
		_, err := image.WriteAt(data, offset)
		f.must(err)
	}
	_, err = tool.NewMachine().Run(f.Context(), tool.Cmd{Name: "xfs_repair", Args: []string{"-n", "-o", "force_geometry", "-f", image.Name()}})
	f.must(err)
	return binary.BigEndian.Uint32(d.current[0][88:])
}

func TestNativeSmallShareGrowsWithFewGroups(t *testing.T) {
	// A file of ext4 cannot quite have 16 TiB.
	const large = 15 << 40
	for name, size := range map[string]int64{
		"smallest": cairn.MinVolumeShareSize, "one group": 32 << 30, "a remainder too small for a group": 32<<30 + 1<<20, "a short group": 32<<30 + 20<<20,
	} {
		t.Run(name, func(t *testing.T) {
			f, d := newFixture(t), newDisk(nil)
			d.size.Store(size)
			spec := newSpec(d)
			spec.DefersSyncs = true
			data := bytes.Repeat([]byte("x"), 10_000)
			populate := func(root string) {
				for i := range 100 { // New directories rotate through the groups.
					dir := fmt.Sprint(root, "/", spec.Size, "-", i)
					f.must(os.Mkdir(dir, 0o755))
					f.must(os.WriteFile(dir+"/file", data, 0o644))
				}
			}
			populate(f.export(spec))
			f.must(f.Unexport(t.Context(), spec.ID))
			f.checkWithRepair(d)

			f.export(spec)
			d.size.Store(large)
			spec.Size = large
			root := f.export(spec)
			populate(root)
			f.expectFile(fmt.Sprint(root, "/", size, "-0/file"), string(data))
			var stat unix.Statfs_t
			if f.must(unix.Statfs(root, &stat)); stat.Bavail*blockSize < large/10*9 {
				t.Errorf("%d blocks are free, want almost %d bytes", stat.Bavail, int64(large))
			}
			f.must(f.Unexport(t.Context(), spec.ID))
			if groups := f.checkWithRepair(d); groups != 480 {
				t.Errorf("%d allocation groups, want 480", groups)
			}
		})
	}
}
