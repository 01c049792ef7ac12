package systemtest

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSnapshotFiles lists and downloads files through the snapshot's node and through another.
func TestSnapshotFiles(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	docs := c.createShare("docs", "1GiB")
	content := strings.Repeat("0123456", 100_000)
	c.putFile(docs, "big", []byte(content))
	var snap cairnv1.Snapshot
	c.mustRun(&snap, "snapshot", "create", "docs", "s")
	c.putFile(docs, "big", []byte("newer"))
	// WebDAV cannot create these entries.
	root := c.activeServer(docs).SnapshotDir(docs.GetReplicas()[0].GetId(), snap.GetId())
	c.mustSucceed(os.WriteFile(filepath.Join(root, "odd\xff"), []byte("odd"), 0o600))
	c.mustSucceed(os.Symlink("..", filepath.Join(root, "link")))
	c.mustSucceed(syscall.Mkfifo(filepath.Join(root, "pipe"), 0o600))

	for _, server := range c.Servers() {
		run := func(args ...string) cliResult {
			return c.runCLIAt([]*local.Server{server}, append([]string{"snapshot", args[0], "docs", "s"}, args[1:]...)...)
		}
		if o := run("files", "-o", "name"); o.stdout != "big\nlink\n$'odd\\xff'\npipe\n" {
			t.Errorf("%s: %s%s", o.command, o.stdout, o.stderr)
		}
		if o := run("download", "odd\xff", "-"); o.stdout != "odd" {
			t.Errorf("%q: %s%s", o.command, o.stdout, o.stderr)
		}
		file := filepath.Join(t.TempDir(), "copy")
		o := run("download", "big", file)
		if got, err := os.ReadFile(file); err != nil || string(got) != content {
			t.Errorf("%s: got %d bytes, %v: %s", o.command, len(got), err, o.stderr)
		}
		for path, want := range map[string]string{
			"missing": "not found", "../x": "must not contain", "link/x": "not followed", "link": "is a symlink", "pipe": "is a fifo",
		} {
			if o := run("download", path, "-"); o.code == 0 || !strings.Contains(o.stderr, want) {
				t.Errorf("%s: exit %d: %s, want %q", o.command, o.code, o.stderr, want)
			}
		}
	}
}
