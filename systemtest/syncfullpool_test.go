package systemtest

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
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

func TestVolumeIsReadWhileMirrorsAreFull(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		for range 3 {
			server, err := c.Prepare()
			c.mustSucceed(err)
			mountSmallFS(t, server.PoolDir(), 512<<20)
		}
		c.mustSucceed(c.Start(t.Context(), 3))
		var volume cairnv1.Share
		c.mustRun(&volume, "volume", "create", "db", "--size", "64MiB", "--type", "mirrored")
		var attachment cairnv1.Attachment
		c.mustRun(&attachment, "volume", "attach", "db", "--host", "web1")
		ca, err := c.CA()
		c.mustSucceed(err)
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(ca)
		connect := func() *nbd.Client {
			host, err := nbd.Dial(t.Context(), attachment.GetUrls()[0], roots, 3*syncTimeout)
			c.mustSucceed(err)
			t.Cleanup(func() { host.Conn().Close() })
			return host
		}
		writer, data := connect(), bytes.Repeat([]byte("data"), 1<<18)
		c.mustSucceed(writer.Write(data, 0))
		var fillers []string
		for _, r := range volume.GetReplicas() {
			for _, s := range c.Servers() {
				if s.Name == r.GetNode() && r.GetState() != "active" {
					fillers = append(fillers, filepath.Join(s.PoolDir(), "filler"))
					fillFileSystem(t, fillers[len(fillers)-1], 0)
				}
			}
		}
		written := make(chan error, 1)
		go func() {
			var err error
			for i := int64(1); i < 32 && err == nil; i++ {
				err = writer.Write(data, i<<20)
			}
			written <- err
		}()
		c.waitUntil(syncTimeout, "the volume's condition", func(context.Context) (bool, error) {
			return strings.Contains(c.runCLI("status").stdout, "hosts cannot write new data"), nil
		})
		got := make([]byte, len(data))
		if err := connect().Read(got, 0); err != nil || !bytes.Equal(got, data) {
			t.Errorf("read while a write waits: %.8q, %v", got, err)
		}
		for _, filler := range fillers {
			c.mustSucceed(os.Remove(filler))
		}
		c.mustSucceed(<-written)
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
