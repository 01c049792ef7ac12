package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestEveryNodeReportsUsedBytes checks that every node reports the used bytes of a share, a volume
// and a snapshot, whichever node hosts them. Usage on a dead node must be reported as unknown, not
// as zero.
func TestEveryNodeReportsUsedBytes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	const written = 3 << 20
	s := c.createShareWithFailoverPolicy("manual", "300ms", "docs", "64MiB", 2)
	files, err := s.dialActiveReplica(t.Context())
	c.mustSucceed(err)
	c.mustSucceed(files.Put(t.Context(), "file", bytes.NewReader(make([]byte, written)), written))
	c.mustRun(nil, "snapshot", "create", "docs", "monday")
	c.mustRun(nil, "volume", "create", "db", "--size", "1GiB")

	usage := func(at *local.Server, args ...string) (*cairnv1.Share, error) {
		var found cairnv1.Share
		c.mustRunAt([]*local.Server{at}, &found, args...)
		if found.GetUsage() == nil {
			return &found, fmt.Errorf("%s: %s: no usage is reported", at.Name, strings.Join(args, " "))
		}
		return &found, nil
	}
	for _, server := range c.Servers() {
		c.waitUntil(time.Minute, "usage of all objects", func(context.Context) (bool, error) {
			docs, err := usage(server, "share", "show", "docs")
			if err != nil || docs.GetUsage().GetBytes() != written || docs.GetReplicas()[1].LagMs == nil {
				return false, fmt.Errorf("docs: %v, %v, %w", docs.GetUsage(), docs.GetReplicas(), err)
			}
			if db, err := usage(server, "volume", "show", "db"); err != nil || db.GetUsage().GetBytes() >= 1<<20 {
				return false, fmt.Errorf("an empty volume: %v, %w", db.GetUsage(), err)
			}
			var snapshot cairnv1.Snapshot
			c.mustRunAt([]*local.Server{server}, &snapshot, "snapshot", "show", "docs", "monday")
			if snapshot.GetUsage().GetBytes() != written {
				return false, fmt.Errorf("snapshot: %v", snapshot.GetUsage())
			}
			return true, nil
		})
	}
	if o := c.runCLI("share", "list", "--usage", "-H"); !strings.Contains(o.stdout, "3MiB") || !strings.Contains(o.stdout, " 4% ") {
		t.Errorf("%s: %s%s", o.command, o.stdout, o.stderr)
	}

	host := s.activeServer()
	c.mustSucceed(host.Kill())
	left := c.Servers()[0]
	if left == host {
		left = c.Servers()[1]
	}
	c.waitUntil(time.Minute, "usage on the dead node to be reported as unknown", func(context.Context) (bool, error) {
		o := c.runCLIAt([]*local.Server{left}, "share", "list", "--usage", "-H")
		if fields := strings.Fields(o.stdout); o.code != 0 || len(fields) < 5 || fields[3] != "-" || fields[4] != "-" {
			return false, fmt.Errorf("exit %d: %s%s", o.code, o.stdout, o.stderr)
		}
		return true, nil
	})
}
