package systemtest

import (
	"bytes"
	"crypto/rand"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestAttachedSnapshotNeverChanges reads a snapshot with libnbd while its volume changes.
func TestAttachedSnapshotNeverChanges(t *testing.T) {
	t.Parallel()
	h := newVolumeHost(startCluster(t, 3))
	v := &syncVolume{cluster: h.cluster, name: "db", replicas: 3}
	var volume cairnv1.Share
	h.mustRun(&volume, "volume", "create", "db", "--size", "4MiB", "--type", "mirrored")
	v.id = volume.GetId()
	content := make([]byte, 4<<20)
	_, _ = rand.Read(content) // rand.Read never fails.
	h.writeVolume(h.attachVolume(), content)
	h.mustRun(nil, "snapshot", "create", "volume/db", "before")

	attach := func() string {
		t.Helper()
		var attachment cairnv1.Attachment
		h.mustRun(&attachment, "snapshot", "attach", "volume/db", "before", "--host", "web1")
		return attachment.GetUrls()[0]
	}
	first := attach()
	expectContent := func(when, at string) {
		t.Helper()
		if !bytes.Equal(h.readVolume(at), content) {
			t.Fatalf("%s: the snapshot has other data", when)
		}
	}
	expectContent("at first", first)
	if h.runWithTimeout("nbdinfo", "--is", "read-only", h.urlWithCA(first)) != nil {
		t.Error("the snapshot is writable")
	}
	other, err := url.Parse(first)
	h.mustSucceed(err)
	other.Path = "/" + v.id + "/" + filepath.Base(other.Path)
	if h.runWithTimeout("nbdinfo", "--size", h.urlWithCA(other.String())) == nil {
		t.Error("the snapshot's secret opens the volume")
	}

	h.overwriteRange(h.attachVolume(), 7, 1<<20, 1<<20)
	h.mustRun(nil, "snapshot", "create", "volume/db", "later")
	h.overwriteRange(h.attachVolume(), 8, 2<<20, 1<<20)
	h.mustRun(nil, "snapshot", "delete", "volume/db", "later", "--yes")
	h.mustRun(nil, "volume", "extend", "db", "8MiB")
	expectContent("after changes of the volume", first)

	v.runUntilAccepted("share", "promote", v.id, "--to", v.serverOf(mirrorIndex).Name)
	expectContent("forwarded by the former primary", first)
	primary := v.serverOf(primaryIndex)
	h.mustSucceed(errors.Join(primary.Kill(), h.Revive(t.Context(), primary)))
	v.awaitInSync()
	expectContent("after a crash of the primary", attach())
	v.retype("volume")
	last := attach()
	expectContent("without mirrors", last)

	h.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	const advice = "cairn snapshot detach volume/db before --host web1"
	h.runCLI("snapshot", "delete", "volume/db", "before", "--yes").expectFailure(t, exitConflict, advice)
	h.runCLI("volume", "revert", "db", "before", "--yes").expectFailure(t, exitConflict, advice)
	h.mustRun(nil, "snapshot", "detach", "volume/db", "before", "--host", "web1")
	if h.runWithTimeout("nbdinfo", "--size", h.urlWithCA(last)) == nil {
		t.Error("the URL of a detached snapshot is still served")
	}
	h.mustRun(nil, "snapshot", "delete", "volume/db", "before", "--yes")
}

// TestAttachSnapshotHere mounts a snapshot beside its volume, as the manual describes.
func TestAttachSnapshotHere(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		c, live, old := startCluster(t, 1), t.TempDir(), t.TempDir()
		c.mustRun(nil, "volume", "create", "db", "--size", "64MiB")
		device := strings.TrimSpace(c.runCLI("volume", "attach", "db", "--here").stdout)
		defer c.runCLI("volume", "detach", "db", "--here")
		csitest.Must(t, errors.Join(execCommand("mkfs.ext4", "-q", device), syscall.Mount(device, live, "ext4", 0, "")))
		defer func() { csitest.Must(t, syscall.Unmount(live, 0)) }()
		csitest.Must(t, os.WriteFile(live+"/file", []byte("old"), 0o600))
		csitest.Must(t, errors.Join(execCommand("fsfreeze", "-f", live), execCommand("fsfreeze", "-u", live)))
		c.mustRun(nil, "snapshot", "create", "volume/db", "before")
		csitest.Must(t, errors.Join(os.WriteFile(live+"/file", []byte("new"), 0o600), execCommand("sync", live+"/file")))

		device = strings.TrimSpace(c.runCLI("snapshot", "attach", "volume/db/before", "--here").stdout)
		defer c.runCLI("snapshot", "detach", "volume/db/before", "--here")
		csitest.ExpectFile(t, "/sys/block/"+filepath.Base(device)+"/ro", "1")
		csitest.Must(t, syscall.Mount(device, old, "ext4", syscall.MS_RDONLY, "noload"))
		defer func() { _ = syscall.Unmount(old, 0) }() // The test has done that, unless it failed.
		c.mustSucceed(errors.Join(c.Servers()[0].Kill(), c.Revive(t.Context(), c.Servers()[0])))
		csitest.ExpectFile(t, old+"/file", "old")
		c.runCLI("snapshot", "detach", "volume/db/before", "--here").expectFailure(t, exitConflict, "in use")
		csitest.Must(t, syscall.Unmount(old, 0))
		held, err := os.Open(device) // A device that has been removed would read as empty.
		csitest.Must(t, err)
		defer held.Close()
		c.mustRun(nil, "snapshot", "detach", "volume/db/before") // as from another machine
		if execCommand("dd", "if="+device, "of=/dev/null", "iflag=direct", "bs=4k", "count=1") == nil {
			t.Error("the device of a detached snapshot returns data")
		}
		csitest.Must(t, execCommand("sync", live+"/file")) // The volume's own device stays.
	})
}
