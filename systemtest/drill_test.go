package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestFailoverDrillLeavesNoClones runs a failover drill, which tests a temporary clone of the
// standby. It then kills the standby's server during one drill, and the active replica's server
// during another. No clone may be left behind, and the next drill must succeed.
func TestFailoverDrillLeavesNoClones(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s := c.createShareWithFailoverPolicy("manual", "300ms", "docs", "1GiB", 2)
	files, err := s.dialActiveReplica(t.Context())
	c.mustSucceed(err)
	defer files.Close()
	content := bytes.Repeat([]byte("some content "), 1<<20)
	for n := range 8 {
		c.mustSucceed(files.Put(t.Context(), fmt.Sprint("file-", n), bytes.NewReader(content), int64(len(content))))
	}
	s.awaitNoReplicationLag()
	s.runFailoverDrill(8, int64(8*len(content)))

	active, standby := s.activeAndStandby()
	for _, victim := range []*local.Server{standby, active} {
		ended := make(chan cliResult, 1)
		go func() {
			ended <- s.runCLIAt([]*local.Server{s.findServerOtherThan(active, standby)}, "drill", "docs", "--timeout", "20s")
		}()
		s.waitUntil(20*time.Second, "a clone", func(context.Context) (bool, error) { return len(s.listFailoverDrillClones(standby)) > 0, nil })
		s.mustSucceed(victim.Kill())
		if o := <-ended; o.code == 0 {
			t.Logf("the drill finished before %s was killed", victim.Name)
		} else if strings.Count(o.stderr, "\n") != 1 {
			t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
		s.mustSucceed(victim.Start())
		s.waitUntil(30*time.Second, "the deletion of the clone", func(context.Context) (bool, error) { return len(s.listFailoverDrillClones(standby)) == 0, nil })
		s.awaitReplicasInSync(2)
		s.awaitNoReplicationLag()
		s.runFailoverDrill(8, int64(8*len(content)))
	}
	s.testDrillDetectsCorruptStandby(standby)
	s.mustSucceed(standby.Kill())
	s.waitUntil(20*time.Second, "a refusal", func(context.Context) (bool, error) {
		o := s.runCLIAt([]*local.Server{active}, "drill", "docs")
		if o.code != 5 || !strings.Contains(o.stderr, "no replica is in sync") {
			return false, fmt.Errorf("exit %d: %s", o.code, o.stderr)
		}
		return true, nil
	})
}

// activeAndStandby returns the servers of the active replica and of its standby.
func (s *replicatedShare) activeAndStandby() (active, standby *local.Server) {
	s.t.Helper()
	share, err := s.getShare(s.t.Context())
	s.mustSucceed(err)
	for _, r := range share.GetReplicas() {
		if r.GetState() == "active" {
			active = s.Server(r.GetNode())
		} else {
			standby = s.Server(r.GetNode())
		}
	}
	return active, standby
}

// runFailoverDrill runs a failover drill. It checks that the drill finds the given number of files
// and bytes, and leaves no clone behind.
func (s *replicatedShare) runFailoverDrill(files, size int64) {
	s.t.Helper()
	var d cairnv1.DrillShareResponse
	s.mustRun(&d, "drill", "share/docs")
	if !d.GetIdentical() || d.GetFiles() != files || d.GetBytes() != size || d.GetRtoMs() <= 0 || d.GetRpoMs() < 0 {
		s.t.Errorf("drill: %v", &d)
	}
	_, standby := s.activeAndStandby()
	if left := s.listFailoverDrillClones(standby); len(left) > 0 {
		s.t.Errorf("drill clones left on %s: %v", standby.Name, left)
	}
	s.t.Logf("drill of %d MiB: clone %d ms, export %d ms, RTO %d ms, RPO %d ms", size>>20, d.GetCloneMs(), d.GetExportMs(), d.GetRtoMs(), d.GetRpoMs())
}

// listFailoverDrillClones returns the temporary clones that failover drills created in a server's
// pool, including incomplete ones.
func (s *replicatedShare) listFailoverDrillClones(server *local.Server) (found []string) {
	s.t.Helper()
	objects, err := server.Objects()
	s.mustSucceed(err)
	for _, object := range objects {
		if strings.HasPrefix(filepath.Base(object), "drill-") {
			found = append(found, object)
		}
	}
	return found
}

// testDrillDetectsCorruptStandby changes a byte of the standby's snapshots directly on disk. The
// drill must fail and still clean up.
func (s *replicatedShare) testDrillDetectsCorruptStandby(standby *local.Server) {
	s.t.Helper()
	changed, err := filepath.Glob(filepath.Join(standby.PoolDir(), "*", "snapshots", "*", "file-3"))
	s.mustSucceed(err)
	for _, name := range changed {
		file, err := os.OpenFile(name, os.O_WRONLY, 0)
		s.mustSucceed(err)
		_, err = file.WriteAt([]byte("S"), 0)
		s.mustSucceed(err)
		s.mustSucceed(file.Close())
	}
	o := s.runCLI("drill", "docs")
	if o.code != 1 || !strings.Contains(o.stdout, "DIFFERS") || !strings.Contains(o.stderr, "differs from the one on the active replica") {
		s.t.Errorf("%d files damaged: exit %d: %s%s", len(changed), o.code, o.stdout, o.stderr)
	}
	if left := s.listFailoverDrillClones(standby); len(left) > 0 {
		s.t.Errorf("left: %v", left)
	}
	s.runCLI("share", "promote", "docs", "--to", standby.Name).expectFailure(s.t, exitPrecondition, "is corrupt")
	s.mustRun(nil, "replica", "resync", "docs", standby.Name)
	s.awaitReplicasInSync(2)
	s.mustRun(nil, "drill", "docs")
}
