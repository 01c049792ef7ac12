package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestServerStartsDespiteMissingDisk starts a server without one of its disks, and checks that it
// serves the other pool. The missing pool returns when its disk does, or when an operator confirms
// a replacement after a warning about data loss. The test also reloads the configuration of the
// running server.
func TestServerStartsDespiteMissingDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	s := c.Servers()[0]
	disk := filepath.Join(s.Dir, "disk2")
	away := disk + "-away"
	config, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	more := fmt.Sprintf("[[pool]]\nname = \"second\"\ndriver = \"dir\"\npath = %q\n", disk)
	c.mustSucceed(errors.Join(os.WriteFile(s.File, append(config, more...), 0o600), os.Mkdir(disk, 0o755)))
	restart := func(before func() error) {
		t.Helper()
		c.mustSucceed(errors.Join(s.Stop(t.Context()), before(), s.Start(), c.AwaitUp(t.Context(), s)))
	}
	restart(func() error { return nil })
	c.waitUntil(10*time.Second, "the new pool", func(context.Context) (bool, error) { return c.runCLI("pool", "freeze", "n1/second").code == 0, nil })
	c.mustRun(nil, "share", "create", "healthy", "--size", "1MiB")
	c.mustRun(nil, "pool", "thaw", "n1/second")
	c.mustRun(nil, "pool", "freeze", "n1/data")
	c.mustRun(nil, "share", "create", "gone", "--size", "1MiB")

	unplug := func() error { return errors.Join(os.Rename(disk, away), os.Mkdir(disk, 0o755)) }
	restart(unplug)
	c.mustSucceed(c.AwaitServed(t.Context(), "healthy"))
	c.waitUntil(10*time.Second, "the pool to be reported as missing", func(context.Context) (bool, error) {
		out := c.runCLI("pool", "show", "n1/second")
		return strings.Contains(out.stdout, "cairn pool replace n1/second"), nil
	})
	if made, err := os.ReadDir(disk); err != nil || len(made) > 0 {
		t.Errorf("the server created files in the empty mount point: %v, %v", made, err)
	}
	c.runCLI("pool", "replace", "n1/data", "--yes").expectFailure(t, exitPrecondition, "healthy")
	c.runCLI("pool", "replace", "n1/second").expectFailure(t, exitUsage, "lost, because there is no other replica: default/gone", "--yes")
	c.mustSucceed(errors.Join(os.Remove(disk), os.Rename(away, disk)))
	c.mustSucceed(c.AwaitServed(t.Context(), "gone"))

	restart(unplug)
	c.waitUntil(10*time.Second, "the new disk", func(context.Context) (bool, error) {
		return c.runCLI("pool", "replace", "n1/second", "--yes").code == 0, nil
	})
	c.waitUntil(10*time.Second, "the lost share to report a fault", func(context.Context) (bool, error) {
		return strings.Contains(c.runCLI("share", "show", "gone").stdout, "missing"), nil
	})
	c.mustRun(nil, "share", "create", "new", "--size", "1MiB")

	c.mustSucceed(os.WriteFile(s.File, append([]byte(strings.NewReplacer(s.Zone(), "attic", s.HTTPAddress(), s.Host+":1").Replace(string(config))), more...), 0o600))
	c.mustSucceed(s.Signal(syscall.SIGHUP))
	c.waitUntil(10*time.Second, "the new zone, and a log line about the settings that need a restart", func(context.Context) (bool, error) {
		log, err := os.ReadFile(s.Log)
		return strings.Contains(c.runCLI("node", "show", "n1").stdout, "attic") && strings.Contains(string(log), "need_restart=http"), err
	})
	c.mustSucceed(c.AwaitServed(t.Context(), "healthy"))
}
