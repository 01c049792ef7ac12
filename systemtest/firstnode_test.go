package systemtest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// The configuration of cluster init has only the address of the first node.
func TestAdministratorsOutliveFirstNode(t *testing.T) {
	t.Parallel()
	c, home := startCluster(t, 3), t.TempDir()
	run := func(ctx context.Context, args ...string) error {
		cli := exec.CommandContext(ctx, binary, args...)
		cli.Env, cli.Stderr = append(os.Environ(), "XDG_CACHE_HOME="+home, "CAIRN_ADDR="), t.Output()
		return cli.Run()
	}
	c.mustSucceed(c.AwaitVoters(t.Context(), 3))
	c.mustSucceed(run(t.Context(), "node", "list", "--config", c.AdminFile()))
	c.mustSucceed(c.Servers()[0].Kill())
	c.waitUntil(time.Minute, "a response from another node", func(ctx context.Context) (bool, error) {
		return run(ctx, "node", "list", "--config", c.AdminFile()) == nil, nil
	})
	rescue := filepath.Join(home, "rescue.toml")
	c.mustSucceed(run(t.Context(), "cluster", "admin", "--config", c.Servers()[2].File, "--out", rescue))
	c.mustSucceed(run(t.Context(), "user", "delete", "admin", "--config", rescue))
}
