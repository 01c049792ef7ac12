package volume

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// TestImportToFullDiskFails uses a thin device that accepts every write into its cache and then
// fails one flush. The import must fail even though the exporter's flush has consumed that error.
func TestImportToFullDiskFails(t *testing.T) {
	const size = 4 << 20
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skipf("needs root: %v", err)
	}
	defer func() { check(unix.Unmount(dir, unix.MNT_DETACH)) }()
	thin := filepath.Join(dir, "thin")
	check(errors.Join(os.WriteFile(thin, nil, 0o600), os.Truncate(thin, size)))
	out, err := exec.Command("losetup", "--find", "--show", thin).Output()
	if err != nil {
		t.Skipf("needs a loop device: %v", err)
	}
	device := strings.TrimSpace(string(out))
	defer func() { check(exec.Command("losetup", "--detach", device).Run()) }()

	receive := func(length int) ([]byte, error) {
		err := SyncAfter(device, func() error {
			exporter, err := os.OpenFile(device, os.O_WRONLY, 0)
			check(err)
			_, err = exporter.Write(bytes.Repeat([]byte{1}, length))
			// Ignore the flush error, as qemu-img does for its last flush.
			_ = exporter.Sync()
			return errors.Join(err, exporter.Close())
		})
		if err != nil {
			return nil, err
		}
		disk, err := ReadPlain(device)
		check(err)
		defer disk.Close()
		sector := make([]byte, 512)
		return sector, disk.Read(t.Context(), sector, 0)
	}
	if sector, err := receive(size / 8); err != nil || !bytes.Equal(sector, bytes.Repeat([]byte{1}, 512)) {
		t.Errorf("an image that fits: first sector %x, %v", sector, err)
	}
	if _, err := receive(size); err == nil {
		t.Error("an image that does not fit was accepted")
	}
}

func TestImportFailsIfVolumeIsReplaced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "disk")
	create := func() error { return errors.Join(os.RemoveAll(path), os.WriteFile(path, make([]byte, 512), 0o600)) }
	if err := create(); err != nil {
		t.Fatal(err)
	}
	if err := SyncAfter(path, create); err == nil {
		t.Error("a volume that was created again during the import was accepted")
	}
}
