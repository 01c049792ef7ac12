package systemtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestCreateFallsBackToOtherPool checks that a share is created in another pool if the first pool
// fails. The waiting client receives the share and the reason for the fallback.
func TestCreateFallsBackToOtherPool(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	work := filepath.Join(c.Servers()[0].PoolDir(), ".cairn-work")
	c.mustRun(nil, "pool", "freeze", "n2/data")
	c.mustSucceed(errors.Join(os.Rename(work, work+"-away"), os.WriteFile(work, nil, 0o600)))
	created := make(chan cliResult, 1)
	go func() { created <- c.runCLI("share", "create", "docs", "--size", "1MiB", "-o", "json") }()
	c.waitUntil(20*time.Second, "the pool to fail", func(context.Context) (bool, error) {
		return strings.Contains(c.runCLI("share", "show", "docs").stdout, "error"), nil
	})
	c.mustRun(nil, "pool", "thaw", "n2/data")
	if o := <-created; o.code != 0 || !strings.Contains(o.stdout, `"reason": "stat: pool does not answer`) {
		t.Errorf("%s: exit %d\n%s%s", o.command, o.code, o.stdout, o.stderr)
	}
	c.mustSucceed(errors.Join(os.Remove(work), os.Rename(work+"-away", work)))
	c.mustRun(nil, "share", "delete", "docs", "--now", "--yes")
	c.mustSucceed(c.AwaitEmptyPools(t.Context()))
}
