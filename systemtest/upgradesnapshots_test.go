//go:build upgrade

package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// testUpgradeKeepsSnapshots replicates a share and a volume in both directions while two nodes go
// from the earlier release to this one. Afterwards new snapshots must share data with their
// replicas, and every snapshot from before, during and after the upgrade must be intact.
func testUpgradeKeepsSnapshots(t *testing.T, earlier string) {
	hasVolumes := strings.Contains(readHelp(t, earlier), "volume")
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
		c.restartWith(s, binary)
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

// testUpgradeSnapshotFiles reads a snapshot on a node of the earlier release. Releases before 0.3.0
// cannot serve its files, so the error must ask for the upgrade.
func testUpgradeSnapshotFiles(t *testing.T, earlier string) {
	c := newClusterWithConfig(t, local.Config{Executable: earlier, FirstRelease: true, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 2))
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	f := newSnapshotFiles(c, "data")
	c.restartWith(f.other, binary)
	c.UseExecutable(binary)
	if strings.Contains(readHelp(t, earlier, "snapshot"), "download") {
		f.testContents()
	} else {
		for _, server := range c.Servers() {
			f.run(server, "files").expectFailure(t, exitPrecondition, "version", "upgrade")
			f.run(server, "download", "big", "-").expectFailure(t, exitPrecondition, "version", "upgrade")
		}
	}
	c.restartWith(f.source, binary)
	f.testContents()
}

// testUpgradeLayeredSnapshots lets the earlier release write a chain of snapshots, each of which
// needs blocks of the later layers and of the live volume. This version must recover the chain after
// kill -9, extend it, delete a snapshot in its middle, and clone and revert to all others.
func testUpgradeLayeredSnapshots(t *testing.T, earlier string) {
	withMountNamespace(t, func(t *testing.T) {
		c := newClusterWithConfig(t, local.Config{Executable: earlier, Patience: 3})
		s, err := c.Prepare()
		c.mustSucceed(err)
		mountSmallFS(t, s.PoolDir(), 512<<20) // A file system with reflinks would need no layers.
		c.mustSucceed(c.Start(t.Context(), 1))
		h := newVolumeHost(c)
		c.mustRun(nil, "volume", "create", "db", "--size", "4MiB")
		live := make([]byte, 4<<20)
		rand.Read(live[:3<<20])
		h.writeVolume(h.attachVolume(), live)
		contents := make(map[string][]byte)
		snapshotAndOverwrite := func(name string) {
			c.mustRun(nil, "snapshot", "create", "volume/db", name)
			contents[name] = bytes.Clone(live)
			// The ranges overlap, and start and end inside blocks.
			pattern, offset := byte(len(contents)), len(contents)*(640<<10+512)
			h.overwriteRange(h.attachVolume(), pattern, offset, 1<<20)
			copy(live[offset:], bytes.Repeat([]byte{pattern}, 1<<20))
		}
		for _, name := range []string{"first", "second", "third"} {
			snapshotAndOverwrite(name)
		}
		layers, err := filepath.Glob(filepath.Join(s.PoolDir(), "*", "layers", "*"))
		if c.mustSucceed(err); len(layers) < len(contents) {
			t.Fatalf("the earlier release wrote the layers %q, want one for each snapshot", layers)
		}

		c.mustSucceed(s.Kill())
		c.restartWith(s, binary)
		c.UseExecutable(binary)
		h.expectVolume(live)
		snapshotAndOverwrite("upgraded")
		for name, want := range contents {
			var attachment cairnv1.Attachment
			c.mustRun(nil, "volume", "create", name, "--from-snapshot", "db/"+name)
			c.mustRun(&attachment, "volume", "attach", name, "--host", "web1")
			if !bytes.Equal(h.readVolume(attachment.GetUrls()[0]), want) {
				t.Errorf("the clone of snapshot %s has the wrong contents", name)
			}
		}
		c.mustRun(nil, "snapshot", "delete", "volume/db", "second")
		h.expectVolume(live)
		for _, name := range []string{"first", "upgraded", "third"} {
			c.mustRun(nil, "volume", "detach", "db", "--host", "web1")
			c.mustRun(nil, "volume", "revert", "db", name, "--yes")
			h.expectVolume(contents[name])
		}
	})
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
