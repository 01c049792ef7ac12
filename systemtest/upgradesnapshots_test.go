package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestUpgradeKeepsSnapshots replicates a share and a volume in both directions while two nodes go
// from the earlier release to this one. Afterwards new snapshots must share data with their
// replicas, and every snapshot from before, during and after the upgrade must be intact.
func TestUpgradeKeepsSnapshots(t *testing.T) {
	earlier := os.Getenv(earlierEnv)
	if earlier == "" {
		t.Skip("runs with `make upgrade`")
	}
	help, err := exec.CommandContext(t.Context(), earlier, "--help").Output()
	if err != nil {
		t.Fatal(err)
	}
	hasVolumes := bytes.Contains(help, []byte("volume"))
	c := newClusterWithConfig(t, local.Config{Executable: earlier, FirstRelease: !hasVolumes, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 2))
	docs := c.createShareWithFailoverPolicy("manual", "300ms", "docs", "1GiB", 2)
	db := &replicatedShare{cluster: c, name: "volume/db"}
	var h *volumeHost
	if hasVolumes {
		h = newVolumeHost(c)
		c.mustRun(nil, "volume", "create", "db", "--size", "4MiB", "--replicas", "2")
		db.awaitReplicasInSync(2)
	}
	contents := make(map[string][]byte)
	writeSnapshotAndPromote := func() {
		name := fmt.Sprint("s", len(contents))
		contents[name] = nil
		docs.writeFile("file", name)
		c.mustRun(nil, "snapshot", "create", "docs", name)
		docs.promoteWhenInSync()
		docs.expectFile("file", name)
		if h != nil {
			h.overwriteRange(h.attachVolume(), byte(len(contents)), len(contents)<<16, 1<<20)
			contents[name] = h.readVolume(h.attachVolume())
			c.mustRun(nil, "snapshot", "create", "volume/db", name)
			db.promoteWhenInSync()
			h.expectVolume(contents[name])
		}
	}
	writeSnapshotAndPromote()
	for _, s := range c.Servers() {
		c.mustSucceed(s.Stop(t.Context()))
		s.Use(binary)
		c.mustSucceed(c.Revive(t.Context(), s))
		writeSnapshotAndPromote()
		writeSnapshotAndPromote()
	}
	c.UseExecutable(binary)
	// The leader may need a moment to learn that the last node is upgraded.
	c.waitUntil(time.Minute, "reverts to older snapshots", func(context.Context) (bool, error) {
		return c.runCLI("share", "revert", "docs", "s0", "--dry-run").code == 0, nil
	})
	writeSnapshotAndPromote()
	for _, s := range c.Servers() {
		markers, err := filepath.Glob(filepath.Join(s.PoolDir(), "*", ".cairn-replica"))
		if c.mustSucceed(err); len(markers) == 0 {
			t.Errorf("%s has no replicas", s.Name)
		}
		for _, marker := range markers {
			if text, err := os.ReadFile(marker); err != nil || !bytes.Contains(text, []byte(`"shared":true`)) {
				t.Errorf("%s: %s, %v; want a replica that shares data with its snapshots", marker, text, err)
			}
		}
	}
	for name, content := range contents {
		c.mustRun(nil, "share", "revert", "docs", name, "--yes")
		docs.promoteWhenInSync()
		docs.expectFile("file", name)
		if h != nil {
			c.mustRun(nil, "volume", "detach", "db", "--host", "web1")
			c.mustRun(nil, "volume", "revert", "db", name, "--yes")
			db.promoteWhenInSync()
			h.expectVolume(content)
		}
	}
}

// promoteWhenInSync promotes the only standby.
func (s *replicatedShare) promoteWhenInSync() {
	s.t.Helper()
	s.awaitReplicasInSync(2)
	s.mustRun(nil, "share", "promote", s.name)
	s.awaitReplicasInSync(2)
}

func (h *volumeHost) expectVolume(want []byte) {
	h.t.Helper()
	if !bytes.Equal(h.readVolume(h.attachVolume()), want) {
		h.t.Error("the volume has the wrong contents")
	}
}
