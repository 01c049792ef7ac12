//go:build lab

package lab_test

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLabVolumeBackups backs up a sparse volume from thin LVM, restores it as a synchronous one, and
// backs that up from ZFS. Both pools hide their holes.
func TestLabVolumeBackups(t *testing.T) {
	const piece = 4 << 20
	s := newSyncLAN(t)
	run := func(args ...string) string { return s.runCLI(append(args, "--timeout", "10m")...) }
	backUp := func(volume string) {
		var b cairnv1.Backup
		mustSucceed(t, protojson.Unmarshal([]byte(run("backup", "create", volume, "--to", "nas", "-o", "json")), &b))
		if s.logPhase("backup of " + volume); b.GetBytes() != piece {
			t.Errorf("the backup of %s has %d bytes, want one piece", volume, b.GetBytes())
		}
	}
	image, want := filepath.Join(t.TempDir(), "image"), make([]byte, 8*piece)
	_, _ = rand.Read(want[3*piece+4096:][:100<<10]) // rand.Read never fails.
	mustSucceed(t, os.WriteFile(image, want, 0o600))
	runCommand(t, "modprobe", "fuse")
	run("repository", "add", "nas", "/mnt/nas")

	run("pool", "freeze", "n1/data")
	run("pool", "freeze", "n3/data")
	run("volume", "import", "thin", image)
	run("pool", "thaw", "n1/data")
	run("pool", "thaw", "n3/data")
	backUp("volume/thin")

	run("backup", "restore", "nas", "volume/thin", "--as", "mirrored", "--type", "mirrored")
	s.promoteMirror("volume/mirrored", s.cluster.Server("n1"))
	backUp("volume/mirrored")

	run("backup", "restore", "nas", "volume/mirrored", "--as", "last", "--type", "volume")
	run("volume", "export", "last", image+".raw")
	if got, err := os.ReadFile(image + ".raw"); !bytes.Equal(got, want) {
		t.Errorf("the restored volume differs: %v", err)
	}
}

// TestLabRestoreInPlace restores volumes on ZFS and thin LVM in place, and undoes that after a newer
// snapshot, which ZFS has to delete.
func TestLabRestoreInPlace(t *testing.T) {
	const size = 16 << 20
	s, dir := newSyncLAN(t), t.TempDir()
	run := func(args ...string) string { return s.runCLI(append(args, "--timeout", "10m")...) }
	newImage := func(name string, size int, offsets ...int) []byte {
		data := make([]byte, size)
		for _, offset := range offsets {
			_, _ = rand.Read(data[offset:][:100<<10]) // rand.Read never fails.
		}
		mustSucceed(t, os.WriteFile(filepath.Join(dir, name), data, 0o600))
		return data
	}
	expect := func(volume string, want []byte) {
		file := filepath.Join(t.TempDir(), "disk.raw")
		run("volume", "export", volume, file)
		if got, err := os.ReadFile(file); !bytes.Equal(got, want) {
			t.Fatalf("volume %s differs: %v", volume, err)
		}
	}
	backedUp := append(newImage("small", size/2, 4096), make([]byte, size/2)...)
	current := newImage("large", size, 8192, 5<<20, 15<<20)
	runCommand(t, "modprobe", "fuse")
	run("repository", "add", "nas", "/mnt/nas-in-place")
	run("volume", "import", "origin", filepath.Join(dir, "small"))
	run("backup", "create", "volume/origin", "--to", "nas")

	run("volume", "import", "mirrored", filepath.Join(dir, "large"), "--type", "mirrored")
	s.promoteMirror("volume/mirrored", s.cluster.Server("n1"))
	run("pool", "freeze", "n3/data")
	run("pool", "freeze", "n2/data")
	run("volume", "import", "zfs", filepath.Join(dir, "large"), "--type", "volume")
	run("pool", "thaw", "n2/data")
	run("pool", "freeze", "n1/data")
	run("volume", "import", "thin", filepath.Join(dir, "large"), "--type", "volume")
	for _, volume := range []string{"mirrored", "zfs", "thin"} {
		var restored cairnv1.Share
		mustSucceed(t, protojson.Unmarshal([]byte(run("backup", "restore", "nas", "volume/origin", "--in-place", "--as", volume, "--yes", "-o", "json")), &restored))
		expect(volume, backedUp)
		run("snapshot", "create", "volume/"+volume, "newer")
		run("volume", "revert", volume, restored.GetTask().GetSnapshot(), "--yes", "--snapshots")
		expect(volume, current)
		s.logPhase("restore of " + volume)
	}
}
