package systemtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestPoolIsAddedAndRemovedWhileNodeRuns follows an added pool through a restart, a missing disk,
// a damaged list of pools and its removal.
func TestPoolIsAddedAndRemovedWhileNodeRuns(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	s := c.Servers()[0]
	disk := filepath.Join(s.Dir, "disk2")
	restart := func(before func() error) {
		t.Helper()
		c.mustSucceed(errors.Join(s.Stop(t.Context()), before(), s.Start(), c.AwaitUp(t.Context(), s)))
	}
	waitFor := func(text string, args ...string) {
		t.Helper()
		c.waitUntil(time.Minute, text, func(context.Context) (bool, error) {
			out := c.runCLI(args...)
			return strings.Contains(out.stdout+out.stderr, text), nil
		})
	}
	waitForDryRun := func() {
		t.Helper()
		c.waitUntil(20*time.Second, "the node to accept the pool", func(context.Context) (bool, error) {
			return c.runCLI("pool", "add", "n1/second", disk, "--dry-run").code == 0, nil
		})
	}
	waitForDryRun()
	if _, err := os.Stat(disk); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the dry run created the directory: %v", err)
	}
	c.mustRun(nil, "pool", "add", "n1/second", disk)
	c.mustRun(nil, "pool", "add", "n1/second", disk)
	c.runCLI("pool", "add", "n1/third", filepath.Join(disk, "inner")).expectFailure(t, exitPrecondition, "overlaps pool second")
	c.runCLI("pool", "remove", "n1/data").expectFailure(t, exitPrecondition, "configuration file")
	c.mustRun(nil, "pool", "freeze", "n1/data")
	c.mustRun(nil, "share", "create", "docs", "--size", "1MiB")
	waitFor("has a replica of share default/docs", "pool", "remove", "n1/second")

	restart(func() error { return os.Rename(disk, disk+"-away") })
	waitFor("cairn pool replace n1/second", "pool", "show", "n1/second")
	c.mustSucceed(os.Rename(disk+"-away", disk))
	c.mustSucceed(c.AwaitServed(t.Context(), "docs"))

	list := filepath.Join(s.DataDir(), "added-pools.json")
	restart(func() error { return os.WriteFile(list, []byte("[{"), 0o600) })
	waitFor("then delete "+list+".damaged", "status")
	c.mustSucceed(errors.Join(c.AwaitServed(t.Context(), "docs"), os.Remove(list+".damaged")))

	// A replica that returns from a copy of the disk is an orphan.
	replicas, err := filepath.Glob(filepath.Join(disk, "[0-9a-f]*"))
	if err != nil || len(replicas) != 1 {
		t.Fatalf("replicas in the added pool: %v, %v", replicas, err)
	}
	c.mustSucceed(os.CopyFS(disk+"-copy", os.DirFS(replicas[0])))
	c.mustRun(nil, "share", "delete", "docs", "--now", "--yes")
	c.mustSucceed(os.Rename(disk+"-copy", replicas[0]))
	waitFor("has orphans (1)", "pool", "remove", "n1/second")
	c.mustSucceed(os.RemoveAll(replicas[0]))
	c.mustSucceed(os.WriteFile(filepath.Join(disk, "notes"), nil, 0o600))
	c.mustRunForOutput("pool", "remove", "n1/second")
	if _, err := os.Stat(filepath.Join(disk, "notes")); err != nil {
		t.Errorf("the removal deleted a file: %v", err)
	}
	c.mustRun(nil, "pool", "add", "n1/second", disk) // The removal has released the directory's lock.
	c.mustRunForOutput("pool", "remove", "n1/second")

	restart(func() error { return nil })
	waitForDryRun()
	c.runCLI("pool", "show", "n1/second").expectFailure(t, exitNotFound, "n1/second")
}
