package systemtest

import (
	"bytes"
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestNVMeImageSurvivesImportAndExport(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img: apt-get install qemu-utils")
	}
	c := startNVMeNode(t, "26423")
	image, file := make([]byte, 9<<20+4096), filepath.Join(t.TempDir(), "disk.raw")
	_, _ = rand.Read(image[512 : 5<<20]) // A hole follows.
	_, _ = rand.Read(image[9<<20:])
	c.mustSucceed(os.WriteFile(file, image, 0o600))
	for name, sectorSize := range map[string]string{"small": "512", "large": "4096"} {
		var volume cairnv1.Share
		c.mustRun(&volume, "volume", "import", name, file, "--format", "raw", "--proto", "nvme", "--sector-size", sectorSize)
		c.expectOutput("volume export "+name+" "+file+name+".raw", 0, name+".raw")
		got, err := os.ReadFile(file + name + ".raw")
		if err != nil || volume.GetProtocol() != "nvme" || !bytes.Equal(got, image) {
			t.Errorf("%s: the image of a volume over %s differs (%v)", name, volume.GetProtocol(), err)
		}
	}
	c.mustRun(nil, "volume", "create", "odd", "--size", "1048577B", "--proto", "nvme")
	c.expectOutput("volume export odd "+file+".qcow2", 5, "ends inside a sector")
}
