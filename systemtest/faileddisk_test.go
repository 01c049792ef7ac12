package systemtest

import (
	"context"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestFailedDiskIsReplacedWhileServerRuns shuts down the file system under the primary of a busy
// volume. It first mounts the same disk again, and after a second failure an empty one.
func TestFailedDiskIsReplacedWhileServerRuns(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		if os.Geteuid() != 0 {
			t.Skip("needs a loop device: run as root")
		}
		c := newClusterWithConfig(t, local.Config{Executable: binary, Patience: 2})
		s, err := c.Prepare()
		c.mustSucceed(err)
		mountNewDisk := func() string {
			image := filepath.Join(t.TempDir(), "image")
			c.mustSucceed(execCommand("mkfs.ext4", "-q", "-F", image, "1G"))
			mountImage(t, image, s.PoolDir())
			return image
		}
		c.mustSucceed(os.MkdirAll(s.PoolDir(), 0o700))
		image := mountNewDisk()
		t.Cleanup(func() { _ = syscall.Unmount(s.PoolDir(), syscall.MNT_DETACH) })
		c.mustSucceed(c.Start(t.Context(), 1))
		c.mustRun(nil, "volume", "create", "single", "16MiB")
		c.mustRun(nil, "volume", "attach", "single", "--host", "web1")
		for range 2 {
			_, err := c.Join(t.Context())
			c.mustSucceed(err)
		}
		c.mustSucceed(c.AwaitVoters(t.Context(), 3))
		v := c.createSyncVolume("db", "mirrored", 3)
		failAndUnmount := func(v *syncVolume) {
			if v.serverOf(primaryIndex) != s {
				v.runUntilAccepted("volume", "promote", "db", "--to", s.Name)
			}
			v.mustSucceed(execCommand("xfs_io", "-x", "-c", "shutdown", s.PoolDir()))
			v.awaitStatusOutput("*", "cairn pool replace n1/data")
			v.waitUntil(2*time.Minute, "the disk to be unused", func(context.Context) (bool, error) {
				err := syscall.Unmount(s.PoolDir(), 0)
				return err == nil, err
			})
		}
		v.runStep("same disk", func(v *syncVolume) {
			failAndUnmount(v)
			mountImage(t, image, s.PoolDir())
			v.waitUntil(2*time.Minute, "a healthy cluster", func(context.Context) (bool, error) { return v.runCLI("status").code == 0, nil })
		})
		v.runStep("new disk", func(v *syncVolume) {
			failAndUnmount(v)
			v.runCLI("pool", "replace", "n1/data", "--yes").expectFailure(v.t, exitPrecondition, "nothing is mounted")
			mountNewDisk()
			v.mustRun(nil, "pool", "replace", "n1/data", "--yes")
		})
	})
}
