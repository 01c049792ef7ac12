package systemtest

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	"github.com/cairn-storage/cairn/rpc/attach"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestStablePathFollowsItsDisk(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		links := filepath.Dir(attach.StablePath(""))
		csitest.Must(t, errors.Join(os.MkdirAll(links, 0o755), syscall.Mount("tmpfs", links, "tmpfs", 0, "")))
		c := startCluster(t, 1)
		var volume pb.Share
		c.mustRun(&volume, "volume", "create", "db", "--size", "16MiB")
		link, stale, reused := attach.StablePath(volume.GetId()), attach.StablePath("stale"), attach.StablePath("reused")
		connect := func() string {
			device := strings.TrimSpace(c.runCLI("volume", "attach", "db", "--here").stdout)
			if target, err := filepath.EvalSymlinks(link); err != nil || target != device {
				t.Errorf("%s leads to %q (%v), want %s", link, target, err, device)
			}
			return device
		}
		expectAbsent := func(path string) {
			t.Helper()
			if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s: still exists (%v)", path, err)
			}
		}
		c.runCLI("volume", "attach", "db", "--permanent").expectFailure(t, exitUsage, "add --here")
		c.runCLI("volume", "attach", "db", "--here", "--permanent", "--incoming").expectFailure(t, exitUsage, "cannot be combined")
		c.runCLI("volume", "attach", "db", "--here", "--permanent").expectFailure(t, exitPrecondition, "needs systemd")
		defer c.runCLI("volume", "detach", "db", "--here")
		device := connect()
		csitest.Must(t, errors.Join(os.Symlink("../../nbd4000", stale), os.Symlink("../../"+filepath.Base(device), reused)))
		connect()
		expectAbsent(stale)
		expectAbsent(reused)
		c.mustRun(nil, "volume", "detach", "db", "--here")
		expectAbsent(link)
	})
}
