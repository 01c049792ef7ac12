package systemtest

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestVolumeRestoreContinuesAfterKill kills the server when the first of five directories of pieces
// is restored. The next attempt must not fetch that one again.
func TestVolumeRestoreContinuesAfterKill(t *testing.T) {
	t.Parallel()
	c, repository, dir := newCluster(t), newRepository(t), t.TempDir()
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and /dev/fuse")
	}
	server, err := c.Prepare()
	c.mustSucceed(err)
	text, err := os.ReadFile(server.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(server.File, append(text, repository...), 0o600))
	restic, err := exec.LookPath("restic")
	c.mustSucceed(err)
	first := strings.Repeat("/"+strings.Repeat("0", 19), 3)
	c.mustSucceed(os.MkdirAll(server.ToolDir(), 0o755))
	c.mustSucceed(os.WriteFile(filepath.Join(server.ToolDir(), "restic"), fmt.Appendf(nil, `#!/bin/sh
case "$*" in *" dump "*pieces/*) echo "$*" >>%[1]s/dumps;; esac
case "$*" in *%[2]s*) ;; *" dump "*pieces/*) test -e %[1]s/released || exec sleep 600;; esac
exec %[3]s "$@"
`, dir, first, restic), 0o755))
	c.mustSucceed(c.Start(t.Context(), 1))

	// A restore is split from 4 GiB of pieces. One block is enough for a piece.
	image, err := os.Create(dir + "/image")
	c.mustSucceed(err)
	defer image.Close()
	for offset := int64(1<<30 - 4<<20); offset < 5<<30; offset += 4 << 20 {
		_, err := image.WriteAt([]byte(rand.Text()), offset)
		c.mustSucceed(err)
	}
	c.mustSucceed(image.Truncate(5 << 30))
	c.mustSucceed(os.Chmod(dir, 0o777))
	run := func(args ...string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		_, err := c.Run(ctx, args...)
		c.mustSucceed(err)
	}
	run("volume", "import", "db", image.Name())
	run("backup", "create", "volume/db", "--to", "vault")
	run("volume", "delete", "db", "--now", "--yes")
	run("backup", "restore", "vault", "volume/db", "--wait=false")

	// Four dumps run at a time, so the fifth starts after the checkpoint of the first.
	var dumps []byte
	c.waitUntil(time.Minute, "the fifth dump", func(context.Context) (_ bool, err error) {
		dumps, err = os.ReadFile(dir + "/dumps")
		return strings.Count(string(dumps), "\n") == 5, err
	})
	c.mustSucceed(server.Kill())
	c.mustSucceed(os.WriteFile(dir+"/released", nil, 0o600))
	c.mustSucceed(server.Start())
	c.waitUntil(time.Minute, "the server", func(ctx context.Context) (bool, error) {
		_, err := c.Run(ctx, "task", "list")
		return err == nil, err
	})
	run("task", "wait", "volume/db", "--timeout", "10m")
	if dumps, err = os.ReadFile(dir + "/dumps"); strings.Count(string(dumps), first) != 1 || strings.Count(string(dumps), "\n") != 9 {
		t.Errorf("want the first directory once, and the others twice: %v\n%s", err, dumps)
	}
	run("volume", "export", "db", dir+"/restored.raw")
	if output, err := exec.CommandContext(t.Context(), "cmp", image.Name(), dir+"/restored.raw").CombinedOutput(); err != nil {
		t.Errorf("the restored volume differs: %v: %s", err, output)
	}
}
