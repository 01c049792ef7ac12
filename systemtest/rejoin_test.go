package systemtest

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

// TestRejoinAfterLostSystemDisk rejoins a machine under its old identity after it has lost its data
// directory. Its pool contains the only replica of a share. The pool's disk is not mounted at
// first, and the node must not create a new pool in its place. Afterwards the cluster must tolerate
// the loss of another node.
func TestRejoinAfterLostSystemDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	s, others := c.Servers()[2], c.Servers()[:2]
	for _, other := range others {
		c.mustRun(nil, "pool", "freeze", other.Name+"/data")
	}
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("before"))
	c.runCLI("node", "token", "create", "--name", s.Name, "--rejoin").expectFailure(t, exitPrecondition, "is up")
	c.runCLI("node", "token", "create", "--name", "n9", "--rejoin").expectFailure(t, exitNotFound, "n9")
	c.mustSucceed(s.Kill())

	var token string
	c.waitUntil(20*time.Second, "a token for a node that is down", func(context.Context) (bool, error) {
		o := c.runCLIAt(others, "node", "token", "create", "--name", s.Name, "--rejoin")
		token = o.stdout
		return o.code == 0, nil
	})
	join := func() cliResult { return c.runLocalCommand(token, "node", "join", "-", "--config", s.File) }
	join().expectFailure(t, exitConflict, "move it away")
	disk, away := s.PoolDir(), s.PoolDir()+"-away"
	c.mustSucceed(errors.Join(os.RemoveAll(s.DataDir()), os.Rename(disk, away), os.Mkdir(disk, 0o700)))
	for range 2 { // The join must be repeatable, because its response may be lost.
		if o := join(); o.code != 0 {
			t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	c.mustSucceed(errors.Join(s.Start(), c.AwaitUp(t.Context(), s)))
	c.waitUntil(20*time.Second, "the pool to be reported as missing", func(context.Context) (bool, error) {
		return strings.Contains(c.runCLI("pool", "show", s.Name+"/data").stdout, "cairn pool replace "+s.Name+"/data"), nil
	})
	if made, err := os.ReadDir(disk); err != nil || len(made) > 0 {
		t.Errorf("the server created files in the empty mount point: %v, %v", made, err)
	}
	c.mustSucceed(errors.Join(os.Remove(disk), os.Rename(away, disk)))
	c.mustSucceed(c.AwaitServed(t.Context(), "docs"))
	if got := c.getFile(docs, "file"); string(got) != "before" {
		t.Errorf("unexpected file content %q", got)
	}

	c.mustSucceed(c.AwaitVoters(t.Context(), 3))
	c.mustSucceed(others[1].Kill())
	c.waitUntil(20*time.Second, "a change by two of three voters", func(ctx context.Context) (bool, error) {
		err := c.writeCounter(ctx, "docs", 1)
		return err == nil, err
	})
	c.putFile(docs, "file", []byte("after"))
}
