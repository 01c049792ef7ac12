package btrfs_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/btrfs"
)

// TestSearchListsSameSnapshotsAsStat covers small and large gaps between subvolume IDs, a deleted
// snapshot, a writable one, and a directory that is not a subvolume.
func TestSearchListsSameSnapshotsAsStat(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		f.mustCreate("r1", gib/8)
		f.mustCreate("r2", gib/8)
		for i, gap := range []int{0, 1, 0, 10, 0, 2} {
			f.mustSnapshot("r1", cairn.SnapshotID(fmt.Sprint("s", 9-i)))
			for n := range gap {
				f.mustSnapshot("r2", cairn.SnapshotID(fmt.Sprintf("s%d-%d", i, n)))
			}
		}
		dir := filepath.Join(f.Path, "r1", "snapshots")
		must(t, f.p.DeleteSnapshot(t.Context(), "r1", 1, "s7"))
		must(t, runCommand("btrfs", "property", "set", "-t", "subvol", filepath.Join(dir, "s5"), "ro", "false"))
		must(t, os.Mkdir(filepath.Join(dir, "plain"), 0o700))
		searched, statted, err := btrfs.ListSnapshotsBothWays(dir)
		must(t, err)
		if len(statted) != 5 || !slices.Equal(searched, statted) {
			t.Errorf("the search found %v, want the five snapshots %v", searched, statted)
		}
	})
}
