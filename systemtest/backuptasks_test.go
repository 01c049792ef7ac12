package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestBackupAndRestoreFinishAfterKill kills the CLI and then the server while restic runs. Both
// tasks must finish without intervention and leave one backup, no repository lock, and complete
// data.
func TestBackupAndRestoreFinishAfterKill(t *testing.T) {
	t.Parallel()
	c, repository := newCluster(t), newRepository(t)
	server, err := c.Prepare()
	c.mustSucceed(err)
	text, err := os.ReadFile(server.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(server.File, append(text, repository...), 0o600))
	c.mustSucceed(c.Start(t.Context(), 1))
	content := make([]byte, 32<<20)
	_, _ = rand.Read(content) // rand.Read never fails.
	c.putFile(c.createShare("docs", "1GiB"), "large", content)

	interrupt := func(kind string, args ...string) (task *cairnv1.Task) {
		t.Helper()
		awaitTask := func(what string, matches func(*cairnv1.Task) bool) {
			c.waitUntil(time.Minute, kind+" "+what, func(ctx context.Context) (bool, error) {
				api, err := c.API(server)
				if err != nil {
					return false, err
				}
				list, err := api.Tasks().ListTasks(ctx, &cairnv1.ListTasksRequest{All: true})
				for _, task = range list.GetTasks() {
					if task.GetKind() == kind && matches(task) {
						return true, nil
					}
				}
				return false, err
			})
		}
		ctx, kill := context.WithCancel(t.Context())
		defer kill()
		exited := make(chan struct{})
		go func() {
			defer close(exited)
			_, _ = c.Run(ctx, args...) // Cancelling ctx sends SIGKILL to the CLI.
		}()
		awaitTask("copies", func(task *cairnv1.Task) bool { return task.GetStep() == "copying" || task.GetState() != "running" })
		kill()
		<-exited
		c.mustSucceed(server.Kill())
		c.mustSucceed(server.Start())
		awaitTask("ends", func(task *cairnv1.Task) bool { return task.GetState() != "running" })
		if task.GetState() != "succeeded" {
			t.Fatalf("task %v", task)
		}
		return task
	}

	backup := interrupt("backup", "backup", "create", "docs", "--to", "vault").GetResult()
	if o := c.runCLI("backup", "list", "vault", "-o", "name"); strings.TrimSpace(o.stdout) != "docs@"+backup {
		t.Errorf("backups: %q, want only %s", o.stdout, backup)
	}
	dir := regexp.MustCompile(`repository = "(.*)"`).FindStringSubmatch(repository)[1]
	if locks, err := filepath.Glob(filepath.Join(dir, "locks", strings.Repeat("?", 64))); err != nil || len(locks) > 0 {
		t.Errorf("locks: %q, %v", locks, err)
	}

	interrupt("restore", "backup", "restore", "vault", "docs", "--as", "again")
	var restored cairnv1.Share
	c.mustRun(&restored, "share", "show", "again")
	if got := c.getFile(c.grantAccessAndConnect(&restored), "large"); !bytes.Equal(got, content) {
		t.Errorf("restored %d bytes that differ from the %d of the backup", len(got), len(content))
	}
}
