package systemtest

import (
	"fmt"
	"testing"
)

// TestShareIsReadableRightAfterRevert checks that the share is exported with the snapshot's content
// as soon as `share revert` returns, so that a script can read it immediately.
func TestShareIsReadableRightAfterRevert(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("before"))
	// Many files slow down the exporter's usage scan when it reopens the share.
	const others = 1000
	for n := range others {
		c.putFile(docs, fmt.Sprintf("other-%d", n), nil)
	}
	c.mustRun(nil, "snapshot", "create", "docs", "s")
	for round := range 3 {
		c.putFile(docs, "file", []byte("damaged"))
		c.putFile(docs, fmt.Sprintf("new-%d", round), []byte("x"))
		c.mustRun(nil, "share", "revert", "docs", "s", "--yes")
		if got := c.getFile(docs, "file"); string(got) != "before" {
			t.Fatalf("round %d: file content after the revert = %q, want the snapshot's content", round, got)
		}
		tree, err := docs.files.List(t.Context())
		c.mustSucceed(err)
		if len(tree.Files) != 1+others {
			t.Fatalf("round %d: the share contains %d files after the revert, want %d", round, len(tree.Files), 1+others)
		}
	}
}

// TestRevertToOlderSnapshotSurvivesFailover reverts past a newer snapshot and then kills the active
// replica's node. The standby must serve the reverted data and still have the newer snapshot.
func TestRevertToOlderSnapshotSurvivesFailover(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createReplicatedShare("docs", 2)
	for _, name := range []string{"before-upgrade", "hourly"} {
		s.writeFile("file", name)
		s.mustRun(nil, "snapshot", "create", "docs", name)
	}
	s.writeFile("file", "damaged")
	s.awaitNoReplicationLag()
	s.mustRun(nil, "share", "revert", "docs", "before-upgrade", "--yes")
	s.expectFile("file", "before-upgrade")
	s.awaitNoReplicationLag()

	old := s.activeServer()
	s.mustSucceed(old.Kill())
	s.writeFile("other", "written after the failover")
	s.expectFile("file", "before-upgrade")
	s.mustSucceed(old.Start())
	s.awaitReplicasInSync(2)

	s.mustRun(nil, "share", "revert", "docs", "hourly", "--yes")
	s.mustRun(nil, "share", "promote", "docs")
	s.expectFile("file", "hourly")
}
