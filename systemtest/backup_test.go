package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestBackupAndRestore backs up and restores a share and a volume. The share is backed up while a
// client writes, through a node that does not serve it. Killing a node during a backup must leave
// nothing to clean up manually.
func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	if _, err := exec.LookPath("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	repository, password := filepath.Join(t.TempDir(), "repository"), filepath.Join(t.TempDir(), "password")
	c.mustSucceed(os.WriteFile(password, []byte("secret\n"), 0o600))
	for range 2 {
		server, err := c.Prepare()
		c.mustSucceed(err)
		config, err := os.ReadFile(server.File)
		c.mustSucceed(err)
		c.mustSucceed(os.WriteFile(server.File, fmt.Appendf(config, "[backup.offsite]\nrepository = %q\npassword_file = %q\n", repository, password), 0o600))
	}
	c.mustSucceed(c.Start(t.Context(), 2))
	s := c.createShare("docs", "1GiB")
	content := bytes.Repeat([]byte("some content "), 1<<18)
	c.putFile(s, "kept", content)
	active, other := c.activeServer(s), c.Servers()[0]
	if other == active {
		other = c.Servers()[1]
	}

	c.runCLI("backup", "create", "docs", "--to", "nowhere").expectFailure(t, exitPrecondition, "nowhere", "offsite", active.Name)
	o := c.runCLI("backup", "create", "docs", "--to", "offsite")
	o.expectFailure(t, exitPrecondition, "does not exist at", "restic --repo", "init")
	_, command, _ := strings.Cut(o.stderr, "`")
	command, _, _ = strings.Cut(command, "`")
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput(); err != nil {
		t.Fatalf("the command that the error recommends: %s: %v: %s", command, err, out)
	}

	writing, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		var err error
		for n := 0; writing.Err() == nil && err == nil; n++ {
			err = s.files.Put(t.Context(), fmt.Sprint("more-", n%10), bytes.NewReader(content), int64(len(content)))
		}
		ended <- err
	}()
	var first cairnv1.Backup
	c.mustRunAt([]*local.Server{other}, &first, "backup", "create", "docs", "--to", "offsite")
	stop()
	c.mustSucceed(<-ended)

	c.runCLI("backup", "restore", "offsite", "docs").expectFailure(t, exitConflict, "--as")
	var restored cairnv1.Share
	c.mustRunAt([]*local.Server{other}, &restored, "backup", "restore", "offsite", "docs@"+first.GetCreatedAt()[:10], "--as", "docs2")
	if restored.GetName() != "docs2" || restored.GetSize() != 1<<30 {
		t.Errorf("restored: %v", &restored)
	}
	if got := c.getFile(c.grantAccessAndConnect(&restored), "kept"); !bytes.Equal(got, content) {
		t.Errorf("restored %d bytes, want the %d that were backed up", len(got), len(content))
	}

	c.mustRun(nil, "volume", "create", "db", "--size", "8MiB")
	c.mustRun(nil, "backup", "create", "volume/db", "--to", "offsite")
	c.mustRun(nil, "backup", "restore", "offsite", "volume/db", "--as", "db2")

	large := bytes.Repeat(content, 20)
	c.putFile(s, "large", large)
	interrupted := make(chan cliResult, 1)
	go func() {
		interrupted <- c.runCLIAt([]*local.Server{other}, "backup", "create", "docs", "--to", "offsite", "--timeout", "20s")
	}()
	tempSnapshots := func() (found []string) {
		all, err := active.ListPoolContents()
		c.mustSucceed(err)
		for _, one := range all {
			if strings.Contains(one, "frozen-") {
				found = append(found, one)
			}
		}
		return found
	}
	c.waitUntil(20*time.Second, "a snapshot to read", func(context.Context) (bool, error) { return len(tempSnapshots()) > 0, nil })
	c.mustSucceed(active.Kill())
	c.mustSucceed(active.Start())
	if o := <-interrupted; o.code != 0 && strings.Count(o.stderr, "\n") != 1 {
		t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	c.waitUntil(30*time.Second, "the deletion of the temporary snapshot", func(context.Context) (bool, error) { return len(tempSnapshots()) == 0, nil })
	c.mustRun(nil, "backup", "create", "docs", "--to", "offsite")
	c.mustRun(nil, "backup", "delete", "offsite", "docs@"+first.GetId())
	if o := c.runCLI("backup", "list", "offsite", "docs", "-o", "name"); strings.Contains(o.stdout, first.GetId()) || !strings.Contains(o.stdout, "docs@") {
		t.Errorf("left: %s", o.stdout)
	}

	c.mustRun(&first, "backup", "create", "docs", "--to", "offsite")
	files, err := filepath.Glob(filepath.Join(repository, "snapshots", first.GetId()+"*"))
	c.mustSucceed(err)
	c.mustSucceed(os.Remove(files[0]))
	c.runCLI("repository", "verify", "offsite").expectFailure(t, 1, "it has lost docs@"+first.GetId()+" in project default; return")
	c.mustRun(nil, "repository", "verify", "offsite", "--accept-loss")
}
