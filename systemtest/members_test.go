package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// writeCounter commits a small change: it stores n in the share's metadata. It tries each running
// server until one succeeds.
func (c *cluster) writeCounter(ctx context.Context, share string, n int) error {
	var last error
	for _, s := range c.Servers() {
		if !s.Running() {
			continue
		}
		if last = c.writeCounterAt(ctx, s, share, n); last == nil {
			return nil
		}
	}
	return last
}

func (c *cluster) writeCounterAt(ctx context.Context, s *local.Server, share string, n int) error {
	api, err := c.API(s)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	_, err = api.Shares().UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: share, SetMetadata: map[string]string{"touched": strconv.Itoa(n)}})
	return err
}

// readCounter returns the number that writeCounter last stored in the share's metadata. It performs
// a linearizable read through the given server.
func (c *cluster) readCounter(ctx context.Context, s *local.Server, share string) (int, error) {
	api, err := c.API(s)
	if err != nil {
		return 0, err
	}
	response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: share})
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(response.GetShare().GetMetadata()["touched"])
}

// TestNonVoterReplacesRemovedVoter checks that five of seven members are voters, that a non-voter
// replaces a removed voter, and that the cluster tolerates two dead voters.
func TestNonVoterReplacesRemovedVoter(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 7)
	c.waitUntil(time.Minute, "the versions of all nodes", func(context.Context) (bool, error) {
		list := c.runCLI("node", "list", "-o", "json").stdout
		return strings.Count(list, `"version": "`) == 7 && !strings.Contains(list, `"version": ""`), nil
	})
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	status, err := c.Status(t.Context(), c.Servers()[0])
	c.mustSucceed(err)
	nonVoters := 0
	for _, m := range status.GetMembers() {
		if m.GetRole() == "non-voter" {
			nonVoters++
		}
	}
	if voters := local.Voters(status); len(voters) != 5 || nonVoters != 2 {
		t.Fatalf("%d voters and %d non-voters, want 5 and 2: %v", len(voters), nonVoters, status.GetMembers())
	}
	for _, s := range c.Servers() { // Every node accepts requests, including non-voters.
		c.mustSucceed(c.writeCounterAt(t.Context(), s, "docs", 1))
	}
	victim := c.pickFollower(c.runningServersExcept(nil, "docs"))
	c.mustRun(nil, "node", "remove", victim.Name)
	c.waitUntil(20*time.Second, "the removed server to exit", func(context.Context) (bool, error) { return !victim.Running(), nil })
	c.mustSucceed(c.AwaitVoters(t.Context(), 5))
	for range 2 {
		c.mustSucceed(c.pickVoter(c.runningServersExcept(nil, "docs")).Kill())
	}
	c.waitUntil(20*time.Second, "a write with three of five voters", func(ctx context.Context) (bool, error) {
		err := c.writeCounter(ctx, "docs", 2)
		return err == nil, err
	})
}

// runningServersExcept returns the running servers, except s and the server that hosts the share.
func (c *cluster) runningServersExcept(s *local.Server, share string) []*local.Server {
	c.t.Helper()
	var show cairnv1.Share
	c.mustRun(&show, "share", "show", share)
	return slices.DeleteFunc(c.Servers(), func(other *local.Server) bool {
		return other == s || !other.Running() || other.Name == show.GetReplicas()[0].GetNode()
	})
}

// pickFollower returns one of the given servers that is a voter but not the leader.
func (c *cluster) pickFollower(among []*local.Server) *local.Server {
	c.t.Helper()
	leader := c.leaderServer()
	return c.pickVoter(slices.DeleteFunc(slices.Clone(among), func(s *local.Server) bool { return s == leader }))
}

// pickVoter returns one of the given servers that is a voter.
func (c *cluster) pickVoter(among []*local.Server) *local.Server {
	c.t.Helper()
	status, err := c.Status(c.t.Context(), c.leaderServer())
	c.mustSucceed(err)
	for _, s := range among {
		if slices.Contains(local.Voters(status), s.Name) {
			return s
		}
	}
	c.t.Fatalf("no voter among %d servers", len(among))
	return nil
}

// TestDataSurvivesWholeClusterRestart kills and restarts all servers, as in a power outage. Every
// committed change and every acknowledged file must survive.
func TestDataSurvivesWholeClusterRestart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	docs := c.createShare("docs", "1GiB")
	c.putFile(docs, "file", []byte("acknowledged"))
	c.mustRun(nil, "snapshot", "create", "docs", "s")
	before := c.awaitSameState()
	for _, s := range c.Servers() {
		c.mustSucceed(s.Kill())
	}
	for _, s := range c.Servers() {
		c.mustSucceed(s.Start())
	}
	for _, s := range c.Servers() {
		c.mustSucceed(c.AwaitUp(t.Context(), s))
	}
	c.waitUntil(30*time.Second, "the file", func(ctx context.Context) (bool, error) {
		content, err := readDAVFile(ctx, docs.files, "file")
		if err == nil && string(content) != "acknowledged" {
			return false, local.Fatal(fmt.Errorf("unexpected file content %q", content))
		}
		return err == nil, err
	})
	if after := c.awaitSameState(); after.Index < before.Index {
		t.Errorf("log index after the restart = %d, was %d before", after.Index, before.Index)
	}
	c.mustRun(nil, "snapshot", "delete", "docs", "s")
	c.mustRun(nil, "share", "delete", "docs", "--yes")
	c.mustSucceed(c.AwaitEmptyPools(t.Context()))
}

// TestCatchUpAfterLongDowntime checks that a node which missed many changes soon reaches the same
// state after its restart. Package cluster tests catching up from a Raft snapshot after log
// compaction.
func TestCatchUpAfterLongDowntime(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	lagging := c.pickFollower(c.runningServersExcept(nil, "docs"))
	c.mustSucceed(lagging.Kill())
	const changes = 3000
	for n := range changes {
		c.mustSucceed(c.writeCounter(t.Context(), "docs", n))
	}
	c.mustSucceed(lagging.Start())
	c.mustSucceed(c.AwaitUp(t.Context(), lagging))
	c.awaitSameState()
	n, err := c.readCounter(t.Context(), lagging, "docs")
	c.mustSucceed(err)
	if n != changes-1 {
		t.Errorf("the restarted node reads change %d, want %d", n, changes-1)
	}
}

// TestRemovedNodeExits checks that a removed server exits and logs the reason, also when it is
// started again. The cluster does not readmit it without a new join token.
func TestRemovedNodeExits(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	removed := c.pickFollower(c.Servers())
	c.mustRun(nil, "node", "remove", removed.Name)
	for _, when := range []string{"when it is removed", "when it is started again"} {
		c.waitUntil(20*time.Second, "the removed server to exit "+when, func(context.Context) (bool, error) { return !removed.Running(), nil })
		if line := removed.LastLine(); !bytes.Contains([]byte(line), []byte("removed")) {
			t.Errorf("%s: unexpected last log line: %s", when, line)
		}
		if when == "when it is removed" {
			c.mustSucceed(removed.Start())
		}
	}
	c.runCLI("node", "show", removed.Name).expectFailure(t, exitNotFound, removed.Name)
	replacement, err := c.Join(t.Context())
	c.mustSucceed(err)
	c.mustSucceed(c.AwaitVoters(t.Context(), 3))
	t.Logf("%s replaced the removed node", replacement.Name)
}

// TestRollingRestartCausesNoClientErrors restarts the servers one at a time while a client writes.
// The client may see delays but no errors.
func TestRollingRestartCausesNoClientErrors(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	cfg, err := c.ClientConfig(c.Servers()...)
	c.mustSucceed(err)
	w := startMetadataWriter(t, cfg, "docs")
	for _, s := range c.Servers() {
		w.awaitWrites(50)
		c.mustSucceed(s.Stop(t.Context()))
		w.awaitWrites(50)
		c.mustSucceed(s.Start())
		c.mustSucceed(c.AwaitUp(t.Context(), s))
		c.mustSucceed(c.AwaitVoters(t.Context(), 3))
		c.awaitCatchUp(s)
	}
	written, slowest := w.stopAndWait()
	if slowest > 5*time.Second {
		t.Errorf("the slowest of %d writes took %s, want at most 5 s", written, slowest)
	}
	t.Logf("%d writes, none failed, the slowest took %s", written, slowest)
	c.awaitSameState()
	n, err := c.readCounter(t.Context(), c.Servers()[2], "docs")
	c.mustSucceed(err)
	if n != written {
		t.Errorf("the last write that can be read is %d, want %d", n, written)
	}
}

// awaitCatchUp waits until a server has applied all entries that the leader had applied at the time
// of the call. Only then is it safe to restart the next server.
func (c *cluster) awaitCatchUp(s *local.Server) {
	c.t.Helper()
	target, err := c.Status(c.t.Context(), c.leaderServer())
	c.mustSucceed(err)
	c.waitUntil(20*time.Second, s.Name+" to catch up", func(ctx context.Context) (bool, error) {
		status, err := c.Status(ctx, s)
		return status.GetAppliedIndex() >= target.GetAppliedIndex(), err
	})
}
