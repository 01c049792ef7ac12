package btrfs_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn/drivers/btrfs"
)

// TestFullPoolOpensAndDeletes checks that a full pool opens after a restart and can delete a
// snapshot in a new epoch. It also checks that a pool with MaxBytes reports its replicas' usage.
func TestFullPoolOpensAndDeletes(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		must(t, os.WriteFile(filepath.Join(f.mustCreate("r1", gib/4).Root, "file"), randomBytes(8*mib), 0o644))
		f.mustSnapshot("r1", "s1")
		must(t, f.p.Close())
		cfg := f.poolConfig(nil)
		cfg.MustExist, cfg.MaxBytes = true, 64*mib
		p, err := btrfs.Open(t.Context(), cfg)
		must(t, err)
		// Poll, because the pool measures its usage in the background.
		for used := int64(0); used/mib != 8; {
			info, err := p.Info(t.Context())
			must(t, err)
			if used = info.Total - info.Free; used != 0 && used/mib != 8 {
				t.Fatalf("%d bytes are used, want 8 MiB", used)
			}
		}
		must(t, p.Close())

		fillDisk(t, filepath.Join(disks[0].dir, "hog"))
		f.p, err = btrfs.Open(t.Context(), cfg)
		must(t, err)
		must(t, f.p.DeleteSnapshot(t.Context(), "r1", 2, "s1"))
		must(t, f.p.Delete(t.Context(), "r1", 2))
	})
}
