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
