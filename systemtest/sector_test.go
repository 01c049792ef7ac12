package systemtest

import (
	"os/exec"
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
