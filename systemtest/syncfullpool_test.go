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
