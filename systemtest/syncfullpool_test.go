package systemtest

import (
	"fmt"
	"path/filepath"
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestMirrorInFullPoolIsRebuilt(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		for range 3 {
			server, err := c.Prepare()
			c.mustSucceed(err)
			mountSmallFS(t, server.PoolDir(), 512<<20)
		}
		c.mustSucceed(c.Start(t.Context(), 3))
		c.createVolumeType("pair", "replication_type=sync", "min_copies=1", "rebuild_after=3s")
		v := c.createSyncVolumeOfSize("db", "pair", 2, 64<<20)
		v.createSnapshot("before") // From now on, overwriting needs space too.
		full := v.serverOf(mirrorIndex)
		fillFileSystem(t, filepath.Join(full.PoolDir(), "filler"), 0)

		v.awaitVolume("the rebuild", func(volume *cairnv1.Share) error {
			for _, r := range volume.GetReplicas() {
				if r.GetState() == "in_sync" && r.GetNode() != full.Name {
					return nil
				}
			}
			return fmt.Errorf("replicas: %v", volume.GetReplicas())
		})
		v.awaitWrites()
	})
}

// TestNewVolumeLeavesFullPool creates a volume right after the pool with the best score has filled
// up. Usually the leader does not know that yet.
func TestNewVolumeLeavesFullPool(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		for _, size := range []int64{256 << 20, 128 << 20, 128 << 20} {
			server, err := c.Prepare()
			c.mustSucceed(err)
			mountSmallFS(t, server.PoolDir(), size)
		}
		c.mustSucceed(c.Start(t.Context(), 3))
		full := c.Servers()[0]
		fillFileSystem(t, filepath.Join(full.PoolDir(), "first"), 32<<20)
		fillFileSystem(t, filepath.Join(full.PoolDir(), "second"), 0)
		fillFileSystem(t, filepath.Join(full.PoolDir(), "rest"), 64<<10) // A sync releases some blocks.
		var volume cairnv1.Share
		c.mustRun(&volume, "volume", "create", "db", "--size", "8MiB", "--type", "mirrored")
		for _, r := range volume.GetReplicas() {
			if r.GetState() == "active" && r.GetNode() == full.Name {
				t.Errorf("the primary is in the full pool: %v", volume.GetReplicas())
			}
		}
	})
}
