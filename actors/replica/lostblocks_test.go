package replica

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

// Spares make the snapshot readable again, but its pool can neither clone it nor revert to it.
func TestScrubReportsSnapshotBlocksThatThePoolHasLost(t *testing.T) {
	for _, id := range []cairn.ReplicaID{"v1", "v2"} {
		withCloneFleet(t, string(id), false, func(f *cloneFleet) {
			f.createSnapshot("s")
			f.write("later")
			f.awaitStandby("v2")
			time.Sleep(time.Minute) // A checkpoint makes the snapshot copy the block.
			layers, _ := filepath.Glob(filepath.Join(f.stat(id).Root, "../../layers/*.blocks"))
			if len(layers) == 0 {
				f.Skip("the file system has reflinks")
			}
			for _, path := range layers {
				mustSucceed(f, os.Truncate(path, 0))
			}
			for _, task := range []cairn.TaskID{"first", "second"} {
				f.scrub(task)
				if got := f.View().MirrorSet(convertedVolume).Scrub.Damage; len(got) != 1 || got[0].Replica != id || got[0].Snapshot != "s" {
					f.Errorf("after the %s scrub, the damage is %+v", task, got)
				}
			}
		})
	}
}
