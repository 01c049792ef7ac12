package systemtest

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestRecoverFromLostMajority follows docs/operations/disaster.md after the permanent loss of two
// of three servers. The survivor continues with its state and takes over the share of which it has
// a replica.
func TestRecoverFromLostMajority(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createReplicatedShare("docs", 2)
	docs.writeFile("file", "before")
	docs.awaitNoReplicationLag()
	_, survivor := docs.activeAndStandby()
	lost := slices.DeleteFunc(slices.Clone(c.Servers()), func(s *local.Server) bool { return s == survivor })
	names := lost[0].Name + "," + lost[1].Name
	runRecover := func(more ...string) cliResult {
		return c.runLocalCommand("", append([]string{"cluster", "recover", "--config", survivor.File, "--lost", names}, more...)...)
	}
	runRecover("--yes").expectFailure(t, exitConflict, "stop the server")
	c.mustSucceed(survivor.Stop(t.Context()))
	runRecover("--yes").expectFailure(t, exitPrecondition, "answers")
	for _, s := range lost {
		c.mustSucceed(s.Kill())
	}
	runRecover().expectFailure(t, exitUsage, "--yes")
	if o := runRecover("--yes"); o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	c.mustSucceed(survivor.Start())
	c.waitUntil(30*time.Second, "the share to be active on the surviving server", func(ctx context.Context) (bool, error) {
		files, err := docs.dialActiveReplica(ctx)
		if err != nil {
			return false, err
		}
		defer files.Close()
		got, err := readDAVFile(ctx, files, "file")
		return string(got) == "before", err
	})
	if o := c.runCLI("node", "list"); strings.Count(o.stdout, "lost") != 2 {
		t.Errorf("%s: %s; want two lost nodes", o.command, o.stdout)
	}
	for _, s := range lost {
		c.mustRun(nil, "node", "remove", s.Name, "--force", "--yes")
	}
	c.mustRun(nil, "share", "create", "new", "--size", "1GiB")
}
