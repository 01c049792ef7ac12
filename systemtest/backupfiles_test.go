package systemtest

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestFileFromBackup gets files of a deleted share back, also after a new share has taken its name.
func TestFileFromBackup(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	server, err := c.Prepare()
	c.mustSucceed(err)
	config, err := os.ReadFile(server.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(server.File, append(config, newRepository(t)...), 0o600))
	c.mustSucceed(c.Start(t.Context(), 1))
	content := bytes.Repeat([]byte("some content "), 1<<16)
	c.putFile(c.createShare("docs", "1GiB"), "report", content)
	var old cairnv1.Backup
	c.mustRun(&old, "backup", "create", "docs", "--to", "vault")
	c.mustSucceed(errorIfFailed(c.runCLI("share", "delete", "docs", "--yes")))

	if o := c.runCLI("backup", "files", "vault", "docs", "-o", "name"); strings.TrimSpace(o.stdout) != "report" {
		t.Errorf("files: %q, %s", o.stdout, o.stderr)
	}
	if o := c.runCLI("backup", "download", "vault", "docs", "report", "-"); o.code != 0 || o.stdout != string(content) {
		t.Errorf("download: %d bytes, %s", len(o.stdout), o.stderr)
	}
	c.runCLI("backup", "download", "vault", "docs", "none").expectFailure(t, exitNotFound, "path none")
	c.runCLI("backup", "restore", "vault", "docs", "--project", "web").expectFailure(t, exitNotFound, "--project default")

	c.createShare("docs", "1GiB")
	c.mustRun(nil, "backup", "create", "docs", "--to", "vault")
	name, archive := "docs@"+old.GetId(), filepath.Join(t.TempDir(), "docs.tar.gz")
	c.runCLI("backup", "restore", "vault", "docs", "--as", "again").expectFailure(t, exitUsage, "2 different shares", name)
	c.mustSucceed(errorIfFailed(c.runCLI("backup", "download", "vault", name, "/", archive)))
	c.runCLI("backup", "download", "vault", name, "report", archive).expectFailure(t, exitConflict, "exists")
	if got, err := exec.CommandContext(t.Context(), "tar", "-xOf", archive, "docs/report").Output(); err != nil || !bytes.Equal(got, content) {
		t.Errorf("from the archive: %d bytes, %v", len(got), err)
	}
}
