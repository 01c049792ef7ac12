package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestMoveShareBetweenNodes moves a single-replica share between nodes while a client writes and
// reads through its original URL. No request may fail, and all files and the snapshot must survive.
func TestMoveShareBetweenNodes(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	var access cairnv1.AllowAccessResponse
	c.mustRun(&access, "access", "allow", "docs", "user", "tester", "rw")
	s := &replicatedShare{c, "docs", access.GetPassword().GetPassword()}
	s.writeFile("before", "moved along")
	c.mustRun(nil, "snapshot", "create", "docs", "monday")
	client := s.startReadWriteClient()
	old := s.activeServer().Name
	o := c.runCLI("share", "move", "docs")
	if o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	t.Logf("moved in %s", o.took.Round(time.Millisecond))
	if s.activeServer().Name == old {
		t.Errorf("the share is still on %s", old)
	}
	c.mustRun(nil, "share", "move", "docs", "--to", old+"/"+s.activePool(), "--cut-over=manual")
	c.runCLI("share", "move", "docs").expectFailure(t, 4, "is moving to pool "+old)
	c.waitUntil(time.Minute, "an estimate of how long clients will wait", func(context.Context) (bool, error) {
		var move cairnv1.Task
		c.mustRun(&move, "task", "show", "docs")
		return move.GetPauseMs() > 0, nil
	})
	if s.activeServer().Name == old {
		t.Errorf("the share moved to %s before the manual cut-over", old)
	}
	c.mustRun(nil, "share", "move", "docs", "--cut-over")
	if s.activeServer().Name != old {
		t.Errorf("the share is not back on %s", old)
	}
	c.mustRun(nil, "share", "move", "docs", "--cut-over", "manual")
	c.mustRun(nil, "task", "cancel", "docs")
	written := client.stopAndWait()
	s.expectFile("before", "moved along")
	for i := range written {
		s.expectFile(fmt.Sprint("file-", i), fmt.Sprint("text ", i))
	}
	share, err := s.getShare(t.Context())
	s.mustSucceed(err)
	if len(share.GetReplicas()) > 2 || share.GetMove().GetState() != "cancelled" {
		t.Errorf("after the moves there are %v, and the last move is %v", share.GetReplicas(), share.GetMove())
	}
	if o := c.runCLI("snapshot", "list", "docs", "-H"); !strings.Contains(o.stdout, "monday") || !strings.Contains(o.stdout, "available") {
		t.Errorf("the snapshot did not move with the share: %s", o.stdout)
	}
}

// TestMoveBetweenPoolsOfOneNode moves a share and a volume between two pools of a single node. The
// share moves there and back while a client writes.
func TestMoveBetweenPoolsOfOneNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Servers()[0]
	text, err := os.ReadFile(server.File)
	c.mustSucceed(err)
	more := t.TempDir()
	c.mustSucceed(os.WriteFile(server.File, fmt.Appendf(text, "[[pool]]\nname = \"more\"\ndriver = \"dir\"\npath = %q\n", more), 0o600))
	c.mustSucceed(server.Kill())
	c.mustSucceed(server.Start())
	c.waitUntil(time.Minute, "the new pool", func(context.Context) (bool, error) {
		return c.runCLI("pool", "show", server.Name+"/more").code == 0, nil
	})
	c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
	c.mustRun(nil, "volume", "create", "db", "--size", "16MiB")
	var access cairnv1.AllowAccessResponse
	c.mustRun(&access, "access", "allow", "docs", "user", "tester", "rw")
	s := &replicatedShare{c, "docs", access.GetPassword().GetPassword()}
	s.writeFile("before", "moved along")
	client, first := s.startReadWriteClient(), s.activePool()
	second := map[string]string{"data": "more", "more": "data"}[first]
	for _, pool := range []string{second, first} {
		c.mustRun(nil, "share", "move", "docs", "--to", server.Name+"/"+pool)
		if got := s.activePool(); got != pool {
			t.Errorf("the share is in pool %s, not in %s", got, pool)
		}
		s.expectFile("before", "moved along")
	}
	client.stopAndWait()
	var db cairnv1.Share
	c.mustRun(&db, "volume", "show", "db")
	to := map[string]string{"data": "more", "more": "data"}[db.GetReplicas()[0].GetPool()]
	c.mustRun(nil, "volume", "move", "db", "--to", server.Name+"/"+to)
	c.runCLI("share", "move", "docs", "--to", server.Name+"/"+first).expectFailure(t, 2, "is already in pool "+server.Name+"/"+first)
	c.mustRun(nil, "share", "move", "docs")
	if got := s.activePool(); got != second {
		t.Errorf("without a target, the share has moved to pool %s, not to %s", got, second)
	}
	c.mustRun(nil, "pool", "freeze", server.Name+"/"+first)
	c.runCLI("share", "move", "docs").expectFailure(t, 5, "cannot move")
}

// TestRebalanceRefillsNodeAfterDrainIsUndone drains a node, undoes the drain, and checks that a
// rebalance spreads the active replicas evenly again.
func TestRebalanceRefillsNodeAfterDrainIsUndone(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	c.mustRun(nil, "type", "create", "copies", "--spec", "replication_type=dr")
	for _, name := range []string{"docs", "media", "mail", "web"} {
		c.mustRun(nil, "share", "create", name, "--size", "1GiB", "--type", "copies", "--replicas", "2")
	}
	countActive := func(node string) (n int) {
		return strings.Count(c.runCLI("share", "list", "-H").stdout, " "+node+"/data")
	}
	c.mustRun(nil, "node", "drain", "n1")
	c.waitUntil(time.Minute, "n1 to serve nothing", func(context.Context) (bool, error) { return countActive("n1") == 0, nil })
	c.mustRun(nil, "node", "drain", "n1", "--undo")
	c.mustRun(nil, "rebalance", "--roles")
	if n1, n2 := countActive("n1"), countActive("n2"); n1 != 2 || n2 != 2 {
		t.Errorf("n1 serves %d shares, and n2 %d:\n%s", n1, n2, c.runCLI("share", "list").stdout)
	}
	if o := c.runCLI("rebalance", "--roles", "-H"); o.code != 0 || o.stdout != "" {
		t.Errorf("second rebalance: %s%s", o.stdout, o.stderr)
	}
}

// TestRebalanceFinishesAfterLeaderDies checks that a rebalance finishes after the CLI has exited
// and the leader that started it has died.
func TestRebalanceFinishesAfterLeaderDies(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	// Keep shares off the leader's node, so that killing the leader does not fail a move.
	leader := c.leaderServer()
	others := slices.DeleteFunc(slices.Clone(c.Servers()), func(s *local.Server) bool { return s == leader })
	empty := others[1].Name + "/data"
	c.mustRun(nil, "pool", "freeze", leader.Name+"/data")
	c.mustRun(nil, "pool", "freeze", empty)
	for i := range 6 {
		c.mustRun(nil, "share", "create", fmt.Sprint("s", i), "--size", "1536MiB")
	}
	c.mustRun(nil, "pool", "thaw", empty)
	started := c.runCLI("rebalance", "--wait=false", "-H")
	c.mustSucceed(leader.Kill())
	planned := strings.Count(started.stdout, empty)
	if started.code != 0 || planned < 2 {
		t.Fatalf("want a task with several moves: %s%s", started.stdout, started.stderr)
	}
	c.waitUntil(time.Minute, "the rebalance", func(context.Context) (bool, error) {
		return strings.Contains(strings.Join(strings.Fields(c.runCLIAt(others, "task", "list", "--all", "--project", "*").stdout), " "), "rebalance succeeded"), nil
	})
	if list := c.runCLIAt(others, "share", "list", "-H").stdout; strings.Count(list, " "+empty) != planned {
		t.Errorf("want %d shares in pool %s:\n%s", planned, empty, list)
	}
}

// TestDrainMovesUnreplicatedShares checks that a drain also moves shares that have no standby, so
// that the node can be shut down. A share that fits in no other pool stays, and the response names
// it.
func TestDrainMovesUnreplicatedShares(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.mustRun(nil, "pool", "freeze", "n2/data")
	c.mustRun(nil, "pool", "freeze", "n3/data")
	for _, name := range []string{"docs", "media", "mail"} {
		c.mustRun(nil, "share", "create", name, "--size", "1GiB")
	}
	c.mustRun(nil, "share", "create", "huge", "--size", "6GiB")
	c.mustRun(nil, "pool", "thaw", "n2/data")
	c.mustRun(nil, "share", "create", "there", "--size", "6GiB")
	api, err := c.API()
	c.mustSucceed(err)
	drained, err := api.Nodes().DrainNode(t.Context(), &cairnv1.DrainNodeRequest{Node: "n1"})
	c.mustSucceed(err)
	if staying := drained.GetStaying(); len(staying) != 1 || !strings.Contains(staying[0], "share/huge: cannot move") {
		t.Errorf("shares that stay on the node = %q, want only share/huge", staying)
	}
	c.waitUntil(time.Minute, "the small shares to move off n1", func(context.Context) (bool, error) {
		out := c.runCLI("share", "list", "-H").stdout
		return strings.Count(out, "n2/data") == 4 && strings.Count(out, "n1/data") == 1, nil
	})
	response, err := api.Replicas().ListReplicas(t.Context(), &cairnv1.ListReplicasRequest{Share: "huge"})
	c.mustSucceed(err)
	if !strings.Contains(response.GetWaits(), "its node is draining, and no pool fits") {
		t.Errorf("unexpected wait reason of the share that fits in no pool: %q", response.GetWaits())
	}
	c.mustRun(nil, "pool", "thaw", "n3/data")
	c.waitUntil(time.Minute, "n1 to be safe to stop", func(context.Context) (bool, error) {
		out := c.runCLI("node", "ok-to-stop", "n1")
		return out.code == 0, nil
	})
	c.mustSucceed(c.Server("n1").Kill())
	out := c.runCLI("share", "list", "-H").stdout
	// No share may still be active on n1. The pattern starts with a space so that it does not match
	// replicas on n1 that only await deletion: the output lists those after a comma.
	if strings.Count(out, "default") != 5 || strings.Contains(out, " n1/data") || strings.Contains(out, "node_down") {
		t.Errorf("unexpected share list after n1 was stopped: %s", out)
	}
}

// activePool returns the name of the pool that contains the active replica.
func (s *replicatedShare) activePool() string {
	s.t.Helper()
	share, err := s.getShare(s.t.Context())
	s.mustSucceed(err)
	return share.GetReplicas()[0].GetPool()
}

// backgroundClient repeats an operation until it is stopped. The first error ends the loop and
// fails the test.
type backgroundClient struct {
	*cluster
	stop      context.CancelFunc // ends the loop after the current operation
	done      chan struct{}
	completed atomic.Int64
}

// startBackgroundClient calls do in a goroutine with i = 0, 1, 2 and so on.
func (c *cluster) startBackgroundClient(do func(ctx context.Context, i int) error) *backgroundClient {
	c.t.Helper()
	stopped, stop := context.WithCancel(c.t.Context())
	ctx, cancel := context.WithCancel(c.t.Context())
	w := &backgroundClient{cluster: c, stop: stop, done: make(chan struct{})}
	c.t.Cleanup(func() { stop(); cancel(); <-w.done })
	go func() {
		defer close(w.done)
		for slowest := time.Duration(0); ; w.completed.Add(1) {
			select {
			case <-stopped.Done():
				c.t.Logf("%d operations, the slowest took %s", w.completed.Load(), slowest.Round(time.Millisecond))
				return
			case <-time.After(10 * time.Millisecond):
			}
			began := time.Now()
			if err := do(ctx, int(w.completed.Load())); err != nil {
				if ctx.Err() == nil { // Ignore errors that the end of the test causes.
					c.t.Errorf("operation %d: %v", w.completed.Load(), err)
				}
				return
			}
			slowest = max(slowest, time.Since(began))
		}
	}()
	return w
}

// awaitProgress waits for two more operations, so that at least one of them started after the call.
func (w *backgroundClient) awaitProgress() {
	w.t.Helper()
	until := w.completed.Load() + 2
	w.waitUntil(time.Minute, "the client to make progress", func(context.Context) (bool, error) {
		select {
		case <-w.done:
			return false, local.Fatal(errors.New("the client has failed"))
		default:
			return w.completed.Load() >= until, nil
		}
	})
}

// startReadWriteClient starts a client that repeatedly writes a new file and reads it back, always
// through the same URL.
func (s *replicatedShare) startReadWriteClient() *backgroundClient {
	s.t.Helper()
	share, err := s.getShare(s.t.Context())
	s.mustSucceed(err)
	files, err := s.dialURL(share.GetLocations()[0].GetUrl())
	s.mustSucceed(err)
	s.t.Cleanup(files.Close)
	return s.startBackgroundClient(func(ctx context.Context, i int) error {
		name, text := fmt.Sprint("file-", i), fmt.Sprint("text ", i)
		if err := files.Put(ctx, name, strings.NewReader(text), int64(len(text))); err != nil {
			return err
		}
		got, err := readDAVFile(ctx, files, name)
		if err == nil && string(got) != text {
			err = fmt.Errorf("%s reads %q", name, got)
		}
		return err
	})
}

// stopAndWait stops the client and returns the number of completed operations.
func (w *backgroundClient) stopAndWait() int {
	w.stop()
	<-w.done
	return int(w.completed.Load())
}
