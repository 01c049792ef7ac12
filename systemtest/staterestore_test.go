package systemtest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestRestoreClusterFromOldBackup follows docs/operations/disaster.md after all nodes have lost
// their data directories but not their pools. The state backup is older than the pools: since it
// was taken, one share was promoted, written and extended, and another share was created.
func TestRestoreClusterFromOldBackup(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs, solo := c.createReplicatedShare("docs", 2), c.createShare("solo", "1GiB")
	docs.writeFile("file", "before")
	c.putFile(solo, "file", []byte("solo"))
	docs.awaitNoReplicationLag()

	secret, out := filepath.Join(t.TempDir(), "passphrase"), t.TempDir()
	c.mustSucceed(os.WriteFile(secret, []byte("correct horse battery\r\n"), 0o600))
	first := c.Servers()[0]
	for range 2 {
		if o := c.runLocalCommand("", "cluster", "backup", "--config", first.File, "--out", out, "--keep", "1", "--force", "--passphrase-file", secret); o.code != 0 {
			t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
	}
	backups, err := filepath.Glob(filepath.Join(out, "*"))
	if c.mustSucceed(err); len(backups) != 1 {
		t.Fatalf("backups %q, want one", backups)
	}

	old, next := docs.activeAndStandby()
	c.mustRun(nil, "share", "promote", "docs", "--to", next.Name)
	docs.writeFile("file", "after")
	// Wait for replication, because unsynced data would be preserved only as a snapshot.
	docs.awaitNoReplicationLag()
	c.mustRun(nil, "share", "extend", "docs", "2GiB")
	docs.writeFile("unsynced", "last")
	c.putFile(c.createShare("late", "1GiB"), "file", []byte("late"))

	restore := func(more ...string) cliResult {
		return c.runLocalCommand("", append([]string{"cluster", "restore", backups[0], "--config", first.File, "--yes", "--passphrase-file", secret}, more...)...)
	}
	c.mustSucceed(first.Kill())
	c.mustSucceed(os.RemoveAll(first.DataDir()))
	restore().expectFailure(t, exitPrecondition, "takes connections", "--rejoin")
	for _, s := range c.Servers()[1:] {
		c.mustSucceed(s.Kill())
		c.mustSucceed(os.RemoveAll(s.DataDir()))
	}
	restore("--node", "n9").expectFailure(t, exitNotFound, "n9", first.Name)
	if o := restore("--dry-run"); o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if o := restore(); o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	restore().expectFailure(t, exitConflict, first.Name)
	c.mustSucceed(first.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), first))
	if o := c.runCLI("why", "share/docs"); !strings.Contains(o.stdout, "restored from a backup") {
		t.Errorf("%s: %s%s", o.command, o.stdout, o.stderr)
	}
	for _, s := range c.Servers()[1:] {
		token := c.runCLI("node", "token", "create", "--name", s.Name, "--rejoin")
		if o := c.runLocalCommand(token.stdout, "node", "join", "-", "--config", s.File); o.code != 0 {
			t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
		}
		c.mustSucceed(s.Start())
	}
	for _, want := range []struct {
		share
		content string
	}{{solo, "solo"}} {
		c.waitUntil(30*time.Second, "share "+want.GetName(), func(ctx context.Context) (bool, error) {
			got, err := readDAVFile(ctx, want.files, "file")
			return string(got) == want.content, err
		})
	}

	c.waitUntil(30*time.Second, "the newest data of the share that has moved", func(ctx context.Context) (bool, error) {
		files, err := docs.dialActiveReplica(ctx)
		if err != nil {
			return false, err
		}
		defer files.Close()
		got, err := readDAVFile(ctx, files, "unsynced")
		return string(got) == "last", err
	})
	docs.awaitReplicasInSync(2)
	if active, _ := docs.activeAndStandby(); active != next || active == old {
		t.Errorf("share docs is served by %s, want %s", active.Name, next.Name)
	}
	if o := c.runCLI("share", "show", "docs"); !strings.Contains(o.stdout, "2GiB") {
		t.Errorf("%s: %s", o.command, o.stdout)
	}
	// The live data of the former active replica is older than its sync points, and was preserved.
	diverged := strings.Fields(c.runCLI("replica", "list", "docs", "--diverged", "-H").stdout)
	if len(diverged) < 2 {
		t.Fatal("no replica has preserved its data")
	}
	c.mustRun(nil, "share", "create", "preserved", "--from-snapshot", "docs/"+diverged[1])
	if o := c.runCLI("pool", "list", "--unmanaged"); strings.Count(o.stdout, "1GiB") != 1 {
		t.Errorf("%s: %s%s; want the share that was created after the backup", o.command, o.stdout, o.stderr)
	}
}
