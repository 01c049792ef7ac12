package backup

import (
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestCacheLeavesSpaceForLog(t *testing.T) {
	for name, spare := range map[string]int{"the disk is nearly full": -1 << 20, "the check would fill it": 4 << 20} {
		t.Run(name, func(t *testing.T) {
			c, disk := newCluster(t, "docs"), t.TempDir()
			if err := unix.Mount("none", disk, "tmpfs", 0, fmt.Sprint("size=", cacheReserve+spare)); err != nil {
				t.Skip("needs root:", err)
			}
			defer func() { must(t, unix.Unmount(disk, unix.MNT_DETACH)) }()
			must(t, flipByte(c.backUp("docs").data))
			// The wrapper adds the metadata of a large repository to the cache in $4.
			wrapRestic(t, `case "$*" in *--no-cache*) ;; *) mkdir -p "$4"; head -c 8M /dev/zero >"$4/metadata"; exec sleep 60;; esac`)
			c.r.Cache = disk + "/restic"
			if f, err := c.r.findDamage(t.Context(), "--read-data"); err != nil || len(f.corruptPacks) != 1 {
				t.Errorf("findDamage() = %+v, %v; want one corrupt pack", f, err)
			}
			if left, _ := os.ReadDir(c.r.Cache); len(left) > 0 { // The directory need not exist.
				t.Errorf("the cache has %v", left)
			}
		})
	}
}
