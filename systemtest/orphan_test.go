package systemtest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestAdoptAndDeleteOrphans follows docs/operations/disks.md. A node restarts with a data directory
// that predates its shares. The orphaned objects in its pool must be listed, and can be adopted
// with their snapshots or deleted.
func TestAdoptAndDeleteOrphans(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	s := c.Servers()[0]
	old := filepath.Join(s.Dir, "old")
	restart := func(before func() error) {
		t.Helper()
		c.mustSucceed(errors.Join(s.Stop(t.Context()), before(), s.Start(), c.AwaitUp(t.Context(), s)))
	}
	restart(func() error { return exec.Command("cp", "-a", s.DataDir(), old).Run() })
	docs := c.createShare("docs", "1GiB")
	var junk cairnv1.Share
	c.mustRun(&junk, "volume", "create", "junk", "--size", "1GiB")
	c.putFile(docs, "file", []byte("one"))
	c.mustRun(nil, "snapshot", "create", "docs", "s")
	c.putFile(docs, "file", []byte("two"))
	restart(func() error { return errors.Join(os.RemoveAll(s.DataDir()), os.Rename(old, s.DataDir())) })

	var listed string
	c.waitUntil(20*time.Second, "two orphans", func(context.Context) (bool, error) {
		listed = c.runCLI("pool", "list", "--unmanaged").stdout
		return strings.Contains(listed, "share (orphan)") && strings.Contains(listed, "volume (orphan)"), nil
	})
	_, command, _ := strings.Cut(listed, "cairn share manage docs ")
	command, _, ok := strings.Cut(command, "\n")
	if !ok || !strings.Contains(command, docs.GetReplicas()[0].GetId()) {
		t.Fatalf("pool list --unmanaged printed %q, want the command that manages docs", listed)
	}
	var adopted cairnv1.Share
	c.mustRun(&adopted, append([]string{"share", "manage", "docs"}, strings.Fields(command)...)...)
	if got := c.getFile(c.grantAccessAndConnect(&adopted), "file"); string(got) != "two" {
		t.Errorf("file content = %q, want the last write", got)
	}
	found := strings.TrimPrefix(strings.TrimSpace(c.runCLI("snapshot", "list", "docs", "-o", "name").stdout), "snapshot/")
	var before cairnv1.Share
	c.mustRun(&before, "share", "create", "before", "--from-snapshot", found)
	if got := c.getFile(c.grantAccessAndConnect(&before), "file"); string(got) != "one" {
		t.Errorf("in snapshot %s the file reads %q, want its content at the time of the snapshot", found, got)
	}

	id := junk.GetReplicas()[0].GetId()
	c.runCLI("pool", "delete-object", "n1/data", id).expectFailure(t, exitUsage, "perhaps the only copy", "--yes")
	c.mustRun(nil, "pool", "delete-object", "n1/data", id, "--yes")
	if _, err := os.Stat(filepath.Join(s.PoolDir(), id)); !os.IsNotExist(err) {
		t.Errorf("the deleted orphan is still there (%v)", err)
	}
	if o := c.runCLI("pool", "objects", "n1/data"); o.code != 0 || o.stdout != "" {
		t.Errorf("%s: exit %d: %s, want nothing", o.command, o.code, o.stdout)
	}
}
