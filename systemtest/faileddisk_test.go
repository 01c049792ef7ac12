package systemtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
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

// TestRejoinedNodeWaitsForItsNewDisk replaces a disk that Cairn has formatted, and leaves the old one
// attached. The node then loses its data directory, and starts without the new disk.
func TestRejoinedNodeWaitsForItsNewDisk(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		if os.Geteuid() != 0 {
			t.Skip("needs a loop device: run as root")
		}
		c := startCluster(t, 3)
		s, others := c.Servers()[2], c.Servers()[:2]
		pool, dir := s.Name+"/extra", filepath.Join(t.TempDir(), "extra")
		oldDisk, newDisk := disktest.Device(t, t.TempDir(), 1<<30), disktest.Device(t, t.TempDir(), 1<<30)
		t.Cleanup(func() { _ = errors.Join(s.Kill(), syscall.Unmount(dir, syscall.MNT_DETACH)) })
		awaitPool := func(text string) {
			c.waitUntil(2*time.Minute, "a pool with: "+text, func(context.Context) (bool, error) {
				return strings.Contains(c.runCLI("pool", "show", pool).stdout, text), nil
			})
		}
		c.mustRun(nil, "pool", "add", pool, dir, "--device", oldDisk, "--format", "--filesystem", "ext4")

		// The same disk, accepted although it counts as outdated, must still be mounted at a start.
		restart := func() {
			c.mustSucceed(errors.Join(syscall.Unmount(dir, syscall.MNT_DETACH), s.Start(), c.AwaitUp(t.Context(), s)))
		}
		awaitHealth := func() {
			c.waitUntil(time.Minute, "a healthy cluster", func(context.Context) (bool, error) { return c.runCLI("status").code == 0, nil })
		}
		c.mustSucceed(errors.Join(s.Kill(), os.WriteFile(filepath.Join(dir, ".cairn-last-use"), []byte("2020-01-01T00:00:00Z\n"), 0o600)))
		restart()
		awaitPool("outdated copy")
		c.mustRun(nil, "pool", "replace", pool, "--yes")
		awaitHealth()
		c.mustSucceed(s.Kill())
		restart()
		awaitHealth()

		c.mustSucceed(syscall.Unmount(dir, syscall.MNT_DETACH)) // It fails unless the server has mounted the disk.
		awaitPool("can be unmounted")
		c.runCLI("pool", "add", pool, dir, "--device", newDisk, "--format", "--filesystem", "ext4").expectFailure(t, exitConflict, "cairn pool replace "+pool)
		c.mustSucceed(errors.Join(execCommand("mkfs.ext4", "-q", newDisk), execCommand("mount", newDisk, dir)))
		c.mustRun(nil, "pool", "replace", pool, "--yes")
		awaitHealth()

		c.mustSucceed(errors.Join(s.Kill(), syscall.Unmount(dir, syscall.MNT_DETACH), os.RemoveAll(s.DataDir())))
		var token cliResult
		c.waitUntil(time.Minute, "a token for a node that is down", func(context.Context) (bool, error) {
			token = c.runCLIAt(others, "node", "token", "create", "--name", s.Name, "--rejoin")
			return token.code == 0, nil
		})
		if o := c.runLocalCommand(token.stdout, "node", "join", "-", "--config", s.File); o.code != 0 {
			t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
		c.mustSucceed(errors.Join(s.Start(), c.AwaitUp(t.Context(), s)))
		awaitPool("storage is missing")
		c.runCLI("pool", "replace", pool, "--yes").expectFailure(t, exitPrecondition, "nothing is mounted")
	})
}
