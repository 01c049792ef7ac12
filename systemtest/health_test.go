package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// awaitStatusOutput waits until `cairn status` prints all the words, and returns its exit code. It
// queries one project, because a nearly full disk on the test machine could degrade the
// cluster-wide status.
func (c *cluster) awaitStatusOutput(project string, words ...string) (code int) {
	c.t.Helper()
	c.waitUntil(time.Minute, fmt.Sprintf("cairn status to show %q", words), func(context.Context) (bool, error) {
		o := c.runCLI("status", "--project", project)
		code = o.code
		for _, word := range words {
			if !strings.Contains(o.stdout, word) {
				return false, fmt.Errorf("output: %s%s", o.stdout, o.stderr)
			}
		}
		return true, nil
	})
	return code
}

// expectCLIOutput runs a command and checks that it prints all the words.
func (c *cluster) expectCLIOutput(args []string, words ...string) {
	c.t.Helper()
	o := c.runCLI(args...)
	for _, word := range words {
		if !strings.Contains(o.stdout, word) {
			c.t.Errorf("cairn %s does not show %q:\n%s%s", strings.Join(args, " "), word, o.stdout, o.stderr)
		}
	}
}

// TestHealthReportsBackgroundFailures makes scheduled backups and snapshots fail. Every interface
// must show the failure until they work again.
func TestHealthReportsBackgroundFailures(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	c := newCluster(t)
	c.mustSucceed(c.AddRepository(t.Context()))
	c.mustSucceed(c.Start(t.Context(), 1))
	server := c.Servers()[0]
	repository := filepath.Join(filepath.Dir(server.Dir), local.Repository)
	c.createShare("docs", "16MiB")
	c.mustRun(nil, "share", "create", "other", "--size", "16MiB", "--project", "web")
	if code := c.awaitStatusOutput("default", "project default is healthy"); code != 0 {
		t.Errorf("healthy: exit code %d", code)
	}

	c.mustRun(nil, "quota", "set", "web", "--snapshots", "0")
	c.mustRun(nil, "schedule", "set", "other", "1h", "--keep", "3", "--project", "web")
	c.mustRun(nil, "backup", "schedule", "docs", "1h", "--keep", "3", "--to", "offsite")
	c.mustSucceed(os.Rename(repository, repository+".unplugged"))
	c.mustRun(nil, "share", "set", "docs", "--description", "wakes the actor")
	if code := c.awaitStatusOutput("default", "is at risk", "share/docs", "backup fails on node "+server.Name, "next step"); code != 2 {
		t.Errorf("at risk: exit code %d", code)
	}
	c.expectCLIOutput([]string{"why", "share/docs"}, "is available, but is at risk: backup fails")
	c.expectCLIOutput([]string{"share", "list"}, "at_risk")
	c.expectCLIOutput([]string{"events", "share/docs"}, "backup fails on node")

	c.mustSucceed(os.Rename(repository+".unplugged", repository))
	c.mustRun(nil, "share", "set", "docs", "--description", "wakes the actor again")
	c.awaitStatusOutput("default", "is healthy")
	c.expectCLIOutput([]string{"events", "share/docs"}, "backup no longer fails")

	if code := c.awaitStatusOutput("web", "is degraded", "share/other", "scheduled snapshot", "quota"); code != 1 {
		t.Errorf("degraded: exit code %d", code)
	}
	c.mustSucceed(server.Kill())
	if o := c.runCLI("status", "--timeout", "1s"); o.code != 3 {
		t.Errorf("no server: exit code %d: %s", o.code, o.stderr)
	}
}

// TestReadOnlyPoolGetsNoNewShares checks that a pool whose file system became read-only appears in
// `cairn status` and receives no new shares.
func TestReadOnlyPoolGetsNoNewShares(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		server, err := c.Prepare()
		c.mustSucceed(err)
		mountSmallFS(t, server.PoolDir(), 64<<20)
		c.mustSucceed(c.Cluster.Start(t.Context(), 1))
		// Simulate ext4's reaction to a disk error under errors=remount-ro.
		if err := syscall.Mount("", server.PoolDir(), "", syscall.MS_REMOUNT, "abort"); err != nil {
			t.Skipf("needs ext4 on a loop device: %v", err)
		}
		c.awaitStatusOutput("*", "pool/"+server.Name, "read-only")
		if o := c.runCLI("share", "create", "docs", "--size", "1MiB", "--timeout", "10s"); o.code != exitPrecondition {
			t.Errorf("share create: exit code %d: %s", o.code, o.stderr)
		}
	})
}

// TestHealthReportsStalledReplication leaves the active replica's disk without space for another
// sync point, which is a full copy on these pools. The standby's state remains in_sync, so only the
// share's health shows that replication has stalled.
func TestHealthReportsStalledReplication(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		for range 3 {
			server, err := c.Prepare()
			c.mustSucceed(err)
			mountSmallFS(t, server.PoolDir(), 256<<20)
			c.useFullCopies(server)
		}
		c.mustSucceed(c.Cluster.Start(t.Context(), 3))
		s := c.createShareWithFailoverPolicy("auto", "1s", "docs", "64MiB", 2)
		s.writeFile("large", string(bytes.Repeat([]byte("large "), 4<<20)))
		s.awaitNoReplicationLag()
		c.awaitStatusOutput("default", "is healthy")

		active := s.activeServer()
		ballast := filepath.Join(active.PoolDir(), "ballast")
		fillFileSystem(t, ballast, 12<<20)
		s.writeFile("small", "one more")
		c.awaitStatusOutput("default", "is at risk", "replication fails on node "+active.Name, "space")
		c.expectCLIOutput([]string{"replica", "list", "docs", "-o", "wide"}, "sync point")
		c.mustSucceed(os.Remove(ballast))
		c.awaitStatusOutput("default", "is healthy")

		var share cairnv1.Share
		c.mustRun(&share, "share", "show", "docs")
		standby := c.Server(share.GetReplicas()[1].GetNode())
		c.mustSucceed(standby.Kill())
		c.awaitStatusOutput("*", "is at risk", "node/"+standby.Name+": unavailable since", "2 of 3 voters", "the standby in pool "+standby.Name)
	})
}
