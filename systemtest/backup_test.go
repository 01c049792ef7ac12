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

// TestBackup takes a share and a volume through a repository, beside a client that writes, by way of a node that does not serve them. A node that is
// killed in the middle leaves nothing that anybody has to clean up.
func TestBackup(t *testing.T) {
	t.Parallel()
	c := prepare(t)
	if _, err := exec.LookPath("restic"); err != nil {
		t.Skip("needs restic: apt-get install restic")
	}
	repository, password := filepath.Join(t.TempDir(), "repository"), filepath.Join(t.TempDir(), "password")
	c.check(os.WriteFile(password, []byte("secret\n"), 0o600))
	for range 2 {
		server, err := c.Prepare()
		c.check(err)
		config, err := os.ReadFile(server.File)
		c.check(err)
		c.check(os.WriteFile(server.File, fmt.Appendf(config, "[backup.offsite]\nrepository = %q\npassword_file = %q\n", repository, password), 0o600))
	}
	c.check(c.Start(t.Context(), 2))
	s := c.makeShare("docs", "1GiB")
	content := bytes.Repeat([]byte("some content "), 1<<18)
	c.put(s, "kept", content)
	home, other := c.host(s), c.Servers()[0]
	if other == home {
		other = c.Servers()[1]
	}

	c.cli("backup", "create", "docs", "--to", "nowhere").refused(t, exitPrecondition, "nowhere", "offsite", home.Name)
	o := c.cli("backup", "create", "docs", "--to", "offsite")
	o.refused(t, exitPrecondition, "does not exist at", "restic --repo", "init")
	_, command, _ := strings.Cut(o.stderr, "`")
	command, _, _ = strings.Cut(command, "`")
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", command).CombinedOutput(); err != nil {
		t.Fatalf("what the error advises: %s: %v: %s", command, err, out)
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
	c.mustAt([]*local.Server{other}, &first, "backup", "create", "docs", "--to", "offsite")
	stop()
	c.check(<-ended)

	c.cli("backup", "restore", "offsite", "docs").refused(t, exitConflict, "--as")
	var restored cairnv1.Share
	c.mustAt([]*local.Server{other}, &restored, "backup", "restore", "offsite", "docs@"+first.GetCreatedAt()[:10], "--as", "docs2")
	if restored.GetName() != "docs2" || restored.GetSize() != 1<<30 {
		t.Errorf("restored: %v", &restored)
	}
	if got := c.get(c.open(&restored), "kept"); !bytes.Equal(got, content) {
		t.Errorf("restored %d bytes, want the %d of then", len(got), len(content))
	}

	c.must(nil, "volume", "create", "db", "--size", "8MiB")
	c.must(nil, "backup", "create", "volume/db", "--to", "offsite")
	c.must(nil, "backup", "restore", "offsite", "volume/db", "--as", "db2")

	large := bytes.Repeat(content, 20)
	c.put(s, "large", large)
	broken := make(chan outcome, 1)
	go func() {
		broken <- c.cliAt([]*local.Server{other}, "backup", "create", "docs", "--to", "offsite", "--timeout", "20s")
	}()
	frozen := func() (found []string) {
		all, err := home.Everything()
		c.check(err)
		for _, one := range all {
			if strings.Contains(one, "frozen-") {
				found = append(found, one)
			}
		}
		return found
	}
	c.await(20*time.Second, "a snapshot to read", func(context.Context) (bool, error) { return len(frozen()) > 0, nil })
	c.check(home.Kill())
	c.check(home.Start())
	if o := <-broken; o.code != 0 && strings.Count(o.stderr, "\n") != 1 {
		t.Errorf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	c.await(30*time.Second, "that snapshot gone", func(context.Context) (bool, error) { return len(frozen()) == 0, nil })
	c.must(nil, "backup", "create", "docs", "--to", "offsite")
	c.must(nil, "backup", "delete", "offsite", "docs@"+first.GetId())
	if o := c.cli("backup", "list", "offsite", "docs", "-o", "name"); strings.Contains(o.stdout, first.GetId()) || !strings.Contains(o.stdout, "docs@") {
		t.Errorf("left: %s", o.stdout)
	}
}
