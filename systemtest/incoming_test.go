package systemtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestIncomingHostTakesVolumeOver migrates a volume from a QEMU on host web1 to this machine.
func TestIncomingHostTakesVolumeOver(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		h := newVolumeHost(startCluster(t, 3))
		h.mustRun(nil, "volume", "create", "db", "--size", "16MiB", "--type", "mirrored")
		var source cairnv1.Attachment
		h.mustRun(&source, "volume", "attach", "db", "--host", "web1")
		url := source.GetUrls()[0]
		h.runCLI("volume", "attach", "db", "--here").expectFailure(t, 4, "attached to host web1")
		defer h.runCLI("volume", "detach", "db", "--here")
		openIncoming := func() *os.File {
			attached := h.runCLI("volume", "attach", "db", "--here", "--incoming")
			device, err := os.OpenFile(strings.TrimSpace(attached.stdout), os.O_RDWR|unix.O_DIRECT|unix.O_SYNC, 0)
			if err != nil {
				t.Fatalf("%v: %s", err, attached.stderr)
			}
			return device
		}
		block, err := unix.Mmap(-1, 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE) // aligned
		h.mustSucceed(err)
		defer func() { h.mustSucceed(unix.Munmap(block)) }()
		expectRead := func(device *os.File, want byte) {
			t.Helper()
			if _, err := device.ReadAt(block, 0); err != nil || block[0] != want {
				t.Fatalf("read %d, error %v; want %d", block[0], err, want)
			}
		}

		// A migration that fails has only read, and the source continues.
		device := openIncoming()
		h.overwriteRange(url, 1, 0, 4096)
		expectRead(device, 1)
		h.mustSucceed(errors.Join(device.Sync(), device.Close()))
		h.mustRun(nil, "volume", "detach", "db", "--here")
		h.overwriteRange(url, 2, 0, 4096)

		// Neither a twin with this machine's name nor another level may disturb the device.
		device = openIncoming()
		h.runCLI("volume", "attach", "db", "--here", "--incoming", "--read-only").expectFailure(t, 5, "to change its level")
		twinID := filepath.Join(t.TempDir(), "machine-id")
		h.mustSucceed(os.WriteFile(twinID, []byte("0123456789abcdef0123456789abcdef\n"), 0o600))
		h.mustSucceed(unix.Mount(twinID, "/etc/machine-id", "", unix.MS_BIND, ""))
		twin := h.runCLI("volume", "attach", "db", "--here", "--incoming")
		h.mustSucceed(errors.Join(unix.Unmount("/etc/machine-id", 0), device.Close()))
		twin.expectFailure(t, 4, "another machine with the name")

		// The source may detach before the target writes, as with libvirt.
		device = openIncoming()
		h.mustRun(nil, "volume", "detach", "db", "--host", "web1")
		expectRead(device, 2)
		h.waitUntil(time.Minute, "the target takes over without a write", func(context.Context) (bool, error) {
			hosts := h.runCLI("volume", "attachments", "db").stdout
			return strings.Contains(hosts, "active") && !strings.Contains(hosts, "incoming"), nil
		})
		_, err = device.WriteAt(block, 0)
		h.mustSucceed(errors.Join(err, device.Close()))
		h.mustRun(nil, "volume", "detach", "db", "--here")
		h.mustRun(&source, "volume", "attach", "db", "--host", "web1")
		url = source.GetUrls()[0]

		// The first write arrives just after the primary has died.
		device = openIncoming()
		defer func() { h.mustSucceed(device.Close()) }()
		expectRead(device, 2)
		var volume cairnv1.Share
		h.mustRun(&volume, "volume", "show", "db")
		primary := h.Server(volume.GetReplicas()[0].GetNode())
		h.mustSucceed(primary.Kill())
		block[0] = 3
		_, err = device.WriteAt(block, 0)
		h.mustSucceed(errors.Join(err, h.Revive(t.Context(), primary)))

		if err := h.runWithTimeout("nbdinfo", h.urlWithCA(url)); err == nil {
			t.Error("the source can still open the volume")
		}
		if hosts := h.runCLI("volume", "attachments", "db").stdout; strings.Contains(hosts, "web1") || !strings.Contains(hosts, "active") {
			t.Errorf("attachments after the takeover:\n%s", hosts)
		}
		h.runCLI("volume", "attach", "db", "--host", "web1").expectFailure(t, 4, "its type allows one")
		expectRead(device, 3)
	})
}

// TestCrashedMigrationTargetDoesNotBlockGuest starts a guest again whose migration has left an
// incoming host behind.
func TestCrashedMigrationTargetDoesNotBlockGuest(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		h := newVolumeHost(startCluster(t, 1))
		h.mustRun(nil, "volume", "create", "db", "--size", "16MiB")
		h.mustRun(nil, "volume", "attach", "db", "--host", "source")
		admin, err := h.API()
		h.mustSucceed(err)
		_, err = admin.Volumes().AttachVolume(t.Context(), &cairnv1.AttachVolumeRequest{Volume: "db", Host: "target", ReplaysWrites: true, Incoming: true})
		h.mustSucceed(err)
		h.runCLI("volume", "attach", "db", "--here", "--guest").expectFailure(t, 4, "its type allows one")

		h.mustRun(nil, "volume", "detach", "db", "--host", "source")
		defer h.runCLI("volume", "detach", "db", "--here")
		h.mustRun(nil, "volume", "attach", "db", "--here", "--guest")
		if hosts := h.runCLI("volume", "attachments", "db").stdout; strings.Contains(hosts, "target") {
			t.Errorf("attachments after the start:\n%s", hosts)
		}
	})
}
