package systemtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestHostsSeeConfiguredSectorSize checks that a type's sector size reaches the hosts of a volume
// and of its copy.
func TestHostsSeeConfiguredSectorSize(t *testing.T) {
	t.Parallel()
	h := startNBDCluster(t)
	h.mustRun(nil, "type", "create", "large", "--format", "block", "--spec", "sector_size=4096",
		"--spec", "snapshot_support=true", "--spec", "create_share_from_snapshot_support=true")
	h.mustRun(nil, "volume", "create", "origin", "--size", "8MiB", "--type", "large")
	h.mustRun(nil, "volume", "create", "db", "--from", "origin", "--type", "volume")
	out, err := exec.CommandContext(t.Context(), "nbdinfo", h.urlWithCA(h.attachVolume())).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "block_size_minimum: 4096") {
		t.Errorf("nbdinfo of the copy: %v; want a minimum block size of 4096:\n%s", err, out)
	}
}

// TestSectorSizeFollowsData imports a disk with 4096-byte sectors into a type that specifies none,
// and restores its backup after the volume has been deleted.
func TestSectorSizeFollowsData(t *testing.T) {
	t.Parallel()
	c, repository := newCluster(t), newRepository(t)
	server, err := c.Prepare()
	c.mustSucceed(err)
	text, err := os.ReadFile(server.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(server.File, append(text, repository...), 0o600))
	c.mustSucceed(c.Start(t.Context(), 1))
	h := newVolumeHost(c)
	expectMinimum := func(want string) {
		t.Helper()
		out, err := exec.CommandContext(t.Context(), "nbdinfo", h.urlWithCA(h.attachVolume())).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "block_size_minimum: "+want+"\n") {
			t.Errorf("nbdinfo: %v; want a minimum block size of %s:\n%s", err, want, out)
		}
		h.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	}
	expectRejection := func(args ...string) {
		t.Helper()
		if o := h.runCLI(args...); o.code == 0 || !strings.Contains(o.stderr, "needs 4096-byte sectors, but type small") {
			t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	disk, image := make([]byte, 8<<20), filepath.Join(h.dir, "disk.raw")
	disk[446+4], disk[510], disk[511] = 0xee, 0x55, 0xaa
	copy(disk[4096:], "EFI PART")
	h.mustSucceed(os.WriteFile(image, disk, 0o600))
	h.mustRun(nil, "type", "create", "small", "--format", "block", "--spec", "sector_size=512")

	expectRejection("volume", "import", "db", image, "--type", "small")
	h.mustRun(nil, "volume", "import", "overridden", image, "--type", "small", "--sector-size", "512")
	h.mustRun(nil, "volume", "import", "db", image)
	expectMinimum("4096")

	h.mustRun(nil, "backup", "create", "volume/db", "--to", "vault")
	h.mustRun(nil, "volume", "delete", "db", "--now", "--yes")
	expectRejection("backup", "restore", "vault", "volume/db", "--type", "small")
	h.mustRun(nil, "backup", "restore", "vault", "volume/db")
	expectMinimum("4096")
}
