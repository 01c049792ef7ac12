package systemtest

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Documented exit codes of the CLI.
const (
	exitUsage        = 2
	exitNotFound     = 3
	exitConflict     = 4
	exitPrecondition = 5
	exitTimeout      = 6
	exitUnavailable  = 7
)

// rejectedCommands lists commands that must fail without changing the state. They assume that share
// "docs" has 1 GiB, the snapshots "old" and "new", and an 8 MiB file; that project "small" has used
// its quota of one share; and that each pool has 10 GiB.
var rejectedCommands = []struct {
	name      string
	args      []string
	code      int
	wantWords []string
}{
	{"size 0", []string{"share", "create", "x", "--size", "0"}, exitUsage, []string{"more than 0"}},
	{"negative size", []string{"share", "create", "x", "--size=-1GiB"}, exitUsage, []string{"more than 0"}},
	{"size of 5 EiB", []string{"share", "create", "x", "--size", "5EiB"}, exitUsage, []string{"largest share", "1EiB"}},
	{"size beyond int64", []string{"share", "create", "x", "--size", "99999999999999999999"}, exitUsage, []string{"size"}},
	{"size without a unit", []string{"share", "create", "x", "--size", "10"}, exitUsage, []string{"did you mean 10GiB?"}},
	{"no size", []string{"share", "create", "x"}, exitUsage, []string{"--size"}},
	{"name with a slash", []string{"share", "create", "a/b", "--size", "1GiB"}, exitUsage, []string{"'/'"}},
	{"name ..", []string{"share", "create", "..", "--size", "1GiB"}, exitUsage, []string{`".."`}},
	{"name with a newline", []string{"share", "create", "a\nb", "--size", "1GiB"}, exitUsage, []string{`\n`}},
	{"name of 10 kB", []string{"share", "create", strings.Repeat("a", 10_000), "--size", "1GiB"}, exitUsage, []string{"10000 bytes", "255"}},
	{"empty name", []string{"share", "create", "", "--size", "1GiB"}, exitUsage, []string{"empty"}},
	{"snapshot name ..", []string{"snapshot", "create", "docs", ".."}, exitUsage, []string{`".."`}},
	{"rename to a slash", []string{"share", "rename", "docs", "a/b"}, exitUsage, []string{"'/'"}},
	{"no CIDR", []string{"access", "allow", "docs", "ip", "nowhere", "rw"}, exitUsage, []string{"nowhere", "CIDR"}},
	{"CIDR with too many bits", []string{"access", "allow", "docs", "ip", "10.0.0.0/33", "rw"}, exitUsage, []string{"10.0.0.0/33"}},
	{"CIDR with host bits", []string{"access", "allow", "docs", "ip", "10.0.0.7/8", "rw"}, exitUsage, []string{"did you mean 10.0.0.0/8"}},
	{"invalid access level", []string{"access", "allow", "docs", "ip", "10.0.0.7", "rwx"}, exitUsage, []string{"rwx"}},
	{"invalid rule kind", []string{"access", "allow", "docs", "dns", "host", "rw"}, exitUsage, []string{"dns"}},
	{"duplicate with another size", []string{"share", "create", "docs", "--size", "2GiB"}, exitConflict, []string{"docs"}},
	{"duplicate snapshot", []string{"snapshot", "create", "docs", "old"}, exitConflict, []string{"old"}},
	{"rename to an existing name", []string{"share", "rename", "docs", "other"}, exitConflict, []string{"other"}},
	{"delete with snapshots", []string{"share", "delete", "docs", "--yes"}, exitConflict, []string{"snapshot"}},
	{"revert without --yes", []string{"share", "revert", "docs", "new"}, exitUsage, []string{"--yes"}},
	{"revert to a missing snapshot", []string{"share", "revert", "docs", "none", "--yes"}, exitNotFound, []string{"none"}},
	{"extend to a smaller size", []string{"share", "extend", "docs", "1MiB"}, exitUsage, []string{"docs"}},
	{"share quota exceeded", []string{"share", "create", "second", "--size", "1MiB", "--project", "small"}, exitPrecondition, []string{"quota", "small"}},
	{"capacity", []string{"share", "create", "x", "--size", "11GiB"}, exitPrecondition, []string{"capacity", "n1/data"}},
	{"extend beyond the pool's capacity", []string{"share", "extend", "docs", "11GiB"}, exitPrecondition, []string{"cannot promise"}},
	{"unknown type", []string{"share", "create", "x", "--size", "1GiB", "--type", "gold"}, exitNotFound, []string{"gold"}},
	{"unknown share", []string{"share", "delete", "nothing", "--yes"}, exitNotFound, []string{"nothing"}},
	{"unknown command", []string{"share", "destroy", "docs"}, exitUsage, []string{"destroy"}},
	{"unknown flag", []string{"share", "create", "x", "--sise", "1GiB"}, exitUsage, []string{"--sise"}},
	{"manage with a path", []string{"share", "manage", "x", "--pool", "n1/data", "--object", "../data", "--size", "1GiB"}, exitUsage, []string{"../data"}},
}

// TestInvalidCommandsChangeNothing checks that each invalid command prints a one-line error, exits
// with the documented code, and leaves the replicated state unchanged.
func TestInvalidCommandsChangeNothing(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", bytes.Repeat([]byte("x"), 8<<20))
	c.mustRun(nil, "share", "create", "other", "--size", "1GiB")
	for _, name := range []string{"old", "new"} {
		c.mustRun(nil, "snapshot", "create", "docs", name)
	}
	c.mustRun(nil, "quota", "set", "small", "--shares", "1")
	c.mustRun(nil, "share", "create", "first", "--size", "1MiB", "--project", "small")
	before := c.awaitSameState()
	for _, tc := range rejectedCommands {
		t.Run(tc.name, func(t *testing.T) {
			c := c.forSubtest(t)
			c.runCLI(tc.args...).expectFailure(t, tc.code, tc.wantWords...)
			if after := c.awaitSameState(); after.Digest != before.Digest {
				t.Errorf("the state has changed: digest %s, was %s", after.Digest, before.Digest)
				before = after // Reset the baseline so that later cases do not fail too.
			}
		})
	}
	t.Run("duplicate with the same specification", func(t *testing.T) {
		c := c.forSubtest(t)
		var again cairnv1.Share
		c.mustRun(&again, "share", "create", "docs", "--size", "1GiB")
		if again.GetId() != docs.GetId() {
			t.Errorf("repeating the creation returned share %s, want the existing share %s", again.GetId(), docs.GetId())
		}
	})
	t.Run("shrink below usage", func(t *testing.T) { testShrinkBelowUsage(t, c.forSubtest(t), docs) })
	t.Run("manage a missing object", func(t *testing.T) { testAdoptMissingObject(t, c.forSubtest(t)) })
}

// testAdoptMissingObject runs `share manage` to adopt a pool object that does not exist. Only the
// node can detect this, so the task keeps retrying with a fault until an operator cancels it or
// creates the object. Manila calls this state manage_error. Nothing may be created in the pool, and
// the name must be reusable.
func testAdoptMissingObject(t *testing.T, c *cluster) {
	manage := []string{"share", "manage", "x", "--pool", "n1/data", "--object", "nothing", "--size", "1GiB", "--timeout", "10s"}
	c.runCLI(manage...).expectFailure(t, exitNotFound, "nothing")
	c.mustRun(nil, "task", "cancel", "x")
	c.waitUntil(10*time.Second, "the deletion of the share", func(context.Context) (bool, error) {
		return c.runCLI("share", "show", "x").code == exitNotFound, nil
	})
	c.mustRun(nil, "share", "create", "x", "--size", "1GiB")
	c.mustRun(nil, "share", "delete", "x", "--yes")
	c.mustSucceed(c.awaitConverged())
}

// awaitConverged waits up to 10 s until the pools match the replicated state.
func (c *cluster) awaitConverged() error {
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	return local.Await(ctx, "convergence", c.isConverged)
}

// testShrinkBelowUsage shrinks a share below its used size. Only the node knows the usage, so the
// API accepts the request and the task fails. The share keeps its size and data and stays exported.
func testShrinkBelowUsage(t *testing.T, c *cluster, docs share) {
	c.runCLI("share", "shrink", "docs", "4MiB").expectFailure(t, exitPrecondition, "docs", "8MiB")
	var now cairnv1.Share
	c.mustRun(&now, "share", "show", "docs")
	if now.GetSize() != docs.GetSize() || now.GetManilaStatus() != "available" {
		t.Errorf("after a rejected shrink: size %d, status %s; want %d, available", now.GetSize(), now.GetManilaStatus(), docs.GetSize())
	}
	if content := c.getFile(docs, "file"); len(content) != 8<<20 {
		t.Errorf("the file has %d bytes, want %d", len(content), 8<<20)
	}
	c.putFile(docs, "another", []byte("x"))
	c.mustRun(nil, "share", "shrink", "docs", "512MiB") // A valid shrink still works.
}
