package systemtest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestQuorumLossBlocksChangesButNotShares kills two of three servers. Changes must fail quickly,
// stale reads must still work, and the surviving server must keep serving its share.
func TestQuorumLossBlocksChangesButNotShares(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("before"))
	before := c.awaitSameState()
	survivor := c.activeServer(docs)
	var dead []*local.Server
	for _, s := range c.Servers() {
		if s != survivor {
			c.mustSucceed(s.Kill())
			dead = append(dead, s)
		}
	}
	c.waitUntil(10*time.Second, "the end of the last leader's term", func(ctx context.Context) (bool, error) {
		status, err := c.Status(ctx, survivor)
		return status.GetLeader() == "", err
	})
	for _, args := range [][]string{
		{"share", "create", "x", "--size", "1GiB"},
		{"share", "delete", "docs", "--yes"},
		{"access", "allow", "docs", "ip", "10.0.0.0/8", "ro"},
		{"node", "token", "create", "--name", "n9"},
		{"share", "list"},
	} {
		o := c.runCLI(args...)
		o.expectFailure(t, exitUnavailable, "leader")
		// Three attempts wait 1.5 s each for an election. The command must not wait for its deadline.
		if o.took > 10*time.Second {
			t.Errorf("%s: took %s, want less than 10 s", o.command, o.took)
		}
	}
	stale := c.runCLI("share", "show", "docs", "--stale", "-o", "json")
	var shown cairnv1.Share
	if err := protojson.Unmarshal([]byte(stale.stdout), &shown); stale.code != 0 || err != nil || shown.GetId() != docs.GetId() {
		t.Errorf("%s: exit %d: %s (%v)", stale.command, stale.code, stale.stderr, err)
	}
	if status := c.runCLI("cluster", "status"); status.code != 0 || !strings.Contains(status.stdout, "none") {
		t.Errorf("%s: exit %d: %s%s", status.command, status.code, status.stdout, status.stderr)
	}
	c.waitUntil(15*time.Second, "the dead nodes to be reported as down", func(ctx context.Context) (bool, error) {
		status, err := c.Status(ctx, survivor)
		down := slices.DeleteFunc(status.GetMembers(), func(m *cairnv1.Member) bool { return m.GetState() != "down" })
		return len(down) == len(dead), err
	})
	if pools := c.runCLI("pool", "list", "--stale"); strings.Count(pools.stdout, "node_down") != len(dead) {
		t.Errorf("%s: exit %d: %s%s; want the pools of %d dead nodes reported as node_down", pools.command, pools.code, pools.stdout, pools.stderr, len(dead))
	}
	c.putFile(docs, "file", []byte("during"))
	if got := c.getFile(docs, "file"); string(got) != "during" {
		t.Errorf("file content = %q, want the data written without a quorum", got)
	}
	c.mustSucceed(dead[0].Start())
	c.waitUntil(30*time.Second, "a write with a quorum again", func(ctx context.Context) (bool, error) {
		err := c.writeCounter(ctx, "docs", 1)
		return err == nil, err
	})
	if after := c.awaitSameState(); after.Index <= before.Index {
		t.Errorf("log index = %d, want more than %d", after.Index, before.Index)
	}
	if o := c.runCLI("share", "show", "x"); o.code != exitNotFound {
		t.Errorf("share whose creation was rejected without a quorum: exit %d, want %d: %s", o.code, exitNotFound, o.stderr)
	}
}

// TestSuspendedLeaderServesNoStaleReads suspends the leader until another one is elected. After it
// resumes, the old leader must not answer reads from its outdated state.
func TestSuspendedLeaderServesNoStaleReads(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	c.mustSucceed(c.writeCounter(t.Context(), "docs", 0))
	old := c.leaderServer()
	c.mustSucceed(old.Signal(syscall.SIGSTOP))
	t.Cleanup(func() { _ = old.Signal(syscall.SIGCONT) })
	others := make([]*local.Server, 0, 2)
	for _, s := range c.Servers() {
		if s != old {
			others = append(others, s)
		}
	}
	stopped := time.Now()
	c.waitUntil(10*time.Second, "a write while the leader is suspended", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		err := c.writeCounterAt(ctx, others[0], "docs", 1)
		return err == nil, err
	})
	t.Logf("first committed write %s after SIGSTOP of %s", time.Since(stopped), old.Name)
	c.mustSucceed(old.Signal(syscall.SIGCONT))
	// These reads race with the old leader's discovery that it has lost leadership.
	for n := 1; n < 200; n++ {
		c.expectFreshRead(old, n)
		c.mustSucceed(c.writeCounterAt(t.Context(), others[n%2], "docs", n+1))
	}
	c.awaitSameState()
}

// expectFreshRead reads the test counter in the share's metadata through a server, retrying until
// it succeeds. The counter must be at least n.
func (c *cluster) expectFreshRead(s *local.Server, n int) {
	c.t.Helper()
	c.waitUntil(10*time.Second, "a read through "+s.Name, func(ctx context.Context) (bool, error) {
		got, err := c.readCounter(ctx, s, "docs")
		if err == nil && got < n {
			return false, local.Fatal(fmt.Errorf("stale read: %s answers with change %d after change %d was committed", s.Name, got, n))
		}
		return err == nil, err
	})
}
