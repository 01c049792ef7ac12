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

// TestMove moves a share with one copy from node to node while a client writes and reads files by the URL that it got at first. No request fails,
// and every file and the snapshot are there at the end.
func TestMove(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	c.must(nil, "share", "create", "docs", "--size", "1GiB")
	var access cairnv1.AllowAccessResponse
	c.must(&access, "access", "allow", "docs", "user", "tester", "rw")
	s := &copied{c, "docs", access.GetPassword().GetPassword()}
	s.write("before", "moved along")
	c.must(nil, "snapshot", "create", "docs", "monday")
	client := s.keepWriting()
	old := s.host().Name
	o := c.cli("share", "move", "docs")
	if o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	t.Logf("moved in %s", o.took.Round(time.Millisecond))
	if s.host().Name == old {
		t.Errorf("the share is still on %s", old)
	}
	c.must(nil, "share", "move", "docs", "--to", old+"/"+s.pool(), "--cut-over=manual")
	c.cli("share", "move", "docs").refused(t, 4, "is moving to pool "+old)
	c.await(time.Minute, "an estimate of how long clients will wait", func(context.Context) (bool, error) {
		var move cairnv1.Task
		c.must(&move, "task", "show", "docs")
		return move.GetPauseMs() > 0, nil
	})
	if s.host().Name == old {
		t.Errorf("the share is on %s again, and nobody has said so", old)
	}
	c.must(nil, "share", "move", "docs", "--cut-over")
	if s.host().Name != old {
		t.Errorf("the share is not back on %s", old)
	}
	c.must(nil, "share", "move", "docs", "--cut-over", "manual")
	c.must(nil, "task", "cancel", "docs")
	written := client.end()
	s.expect("before", "moved along")
	for i := range written {
		s.expect(fmt.Sprint("file-", i), fmt.Sprint("text ", i))
	}
	share, err := s.show(t.Context())
	s.check(err)
	if len(share.GetReplicas()) > 2 || share.GetMove().GetState() != "cancelled" {
		t.Errorf("after the moves there are %v, and the last move is %v", share.GetReplicas(), share.GetMove())
	}
	if o := c.cli("snapshot", "list", "docs", "-H"); !strings.Contains(o.stdout, "monday") || !strings.Contains(o.stdout, "available") {
		t.Errorf("the snapshot has not moved along: %s", o.stdout)
	}
}

// TestMoveOnOneNode moves a share and a volume from one pool of the only node to another one and back, the share under a client.
func TestMoveOnOneNode(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	server := c.Servers()[0]
	text, err := os.ReadFile(server.File)
	c.check(err)
	more := t.TempDir()
	c.check(os.WriteFile(server.File, fmt.Appendf(text, "[[pool]]\nname = \"more\"\ndriver = \"dir\"\npath = %q\n", more), 0o600))
	c.check(server.Kill())
	c.check(server.Start())
	c.await(time.Minute, "the new pool", func(context.Context) (bool, error) { return c.cli("pool", "show", server.Name+"/more").code == 0, nil })
	c.must(nil, "share", "create", "docs", "--size", "1GiB")
	c.must(nil, "volume", "create", "db", "--size", "16MiB")
	var access cairnv1.AllowAccessResponse
	c.must(&access, "access", "allow", "docs", "user", "tester", "rw")
	s := &copied{c, "docs", access.GetPassword().GetPassword()}
	s.write("before", "moved along")
	client, first := s.keepWriting(), s.pool()
	second := map[string]string{"data": "more", "more": "data"}[first]
	for _, pool := range []string{second, first} {
		c.must(nil, "share", "move", "docs", "--to", server.Name+"/"+pool)
		if got := s.pool(); got != pool {
			t.Errorf("the share is in pool %s, not in %s", got, pool)
		}
		s.expect("before", "moved along")
	}
	client.end()
	var db cairnv1.Share
	c.must(&db, "volume", "show", "db")
	to := map[string]string{"data": "more", "more": "data"}[db.GetReplicas()[0].GetPool()]
	c.must(nil, "volume", "move", "db", "--to", server.Name+"/"+to)
	c.cli("share", "move", "docs", "--to", server.Name+"/"+first).refused(t, 2, "is already in pool "+server.Name+"/"+first)
	c.cli("share", "move", "docs").refused(t, 5, "cannot move")
}

// TestNodeAndBack has a node that serves everything drained, and take over its part again.
func TestNodeAndBack(t *testing.T) {
	t.Parallel()
	c := start(t, 2)
	c.must(nil, "type", "create", "copies", "--spec", "replication_type=dr")
	for _, name := range []string{"docs", "media", "mail", "web"} {
		c.must(nil, "share", "create", name, "--size", "1GiB", "--type", "copies", "--replicas", "2")
	}
	served := func(node string) (n int) {
		return strings.Count(c.cli("share", "list", "-H").stdout, " "+node+"/data")
	}
	c.must(nil, "node", "drain", "n1")
	c.await(time.Minute, "n1 to serve nothing", func(context.Context) (bool, error) { return served("n1") == 0, nil })
	c.must(nil, "node", "drain", "n1", "--undo")
	c.must(nil, "rebalance", "--roles")
	if n1, n2 := served("n1"), served("n2"); n1 != 2 || n2 != 2 {
		t.Errorf("n1 serves %d shares, and n2 %d:\n%s", n1, n2, c.cli("share", "list").stdout)
	}
	if o := c.cli("rebalance", "--roles", "-H"); o.code != 0 || o.stdout != "" {
		t.Errorf("and again: %s%s", o.stdout, o.stderr)
	}
}

// TestRebalanceOutlivesTheLeader: neither the command nor the leader that started it is needed to finish it.
func TestRebalanceOutlivesTheLeader(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	leader := c.leader() // it gets no share, so that its death fails no move
	others := slices.DeleteFunc(slices.Clone(c.Servers()), func(s *local.Server) bool { return s == leader })
	empty := others[1].Name + "/data"
	c.must(nil, "pool", "freeze", leader.Name+"/data")
	c.must(nil, "pool", "freeze", empty)
	for i := range 6 {
		c.must(nil, "share", "create", fmt.Sprint("s", i), "--size", "1536MiB")
	}
	c.must(nil, "pool", "thaw", empty)
	started := c.cli("rebalance", "--wait=false", "-H")
	c.check(leader.Kill())
	planned := strings.Count(started.stdout, empty)
	if started.code != 0 || planned < 2 {
		t.Fatalf("want a task with several moves: %s%s", started.stdout, started.stderr)
	}
	c.await(time.Minute, "the rebalance", func(context.Context) (bool, error) {
		return strings.Contains(strings.Join(strings.Fields(c.cliAt(others, "task", "list", "--all", "--project", "*").stdout), " "), "rebalance succeeded"), nil
	})
	if list := c.cliAt(others, "share", "list", "-H").stdout; strings.Count(list, " "+empty) != planned {
		t.Errorf("want %d shares in pool %s:\n%s", planned, empty, list)
	}
}

// TestEvacuate: a node that drains gives away also what has no other copy, and can be switched off then. What fits nowhere stays, and is named.
func TestEvacuate(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	c.must(nil, "pool", "freeze", "n2/data")
	c.must(nil, "pool", "freeze", "n3/data")
	for _, name := range []string{"docs", "media", "mail"} {
		c.must(nil, "share", "create", name, "--size", "1GiB")
	}
	c.must(nil, "share", "create", "huge", "--size", "6GiB")
	c.must(nil, "pool", "thaw", "n2/data")
	c.must(nil, "share", "create", "there", "--size", "6GiB")
	api, err := c.API()
	c.check(err)
	drained, err := api.Nodes().DrainNode(t.Context(), &cairnv1.DrainNodeRequest{Node: "n1"})
	c.check(err)
	if staying := drained.GetStaying(); len(staying) != 1 || !strings.Contains(staying[0], "share/huge: cannot move") {
		t.Errorf("what cannot leave the node: %q", staying)
	}
	c.await(time.Minute, "the small shares away from n1", func(context.Context) (bool, error) {
		out := c.cli("share", "list", "-H").stdout
		return strings.Count(out, "n2/data") == 4 && strings.Count(out, "n1/data") == 1, nil
	})
	answer, err := api.Replicas().ListReplicas(t.Context(), &cairnv1.ListReplicasRequest{Share: "huge"})
	c.check(err)
	if !strings.Contains(answer.GetWaits(), "its node is draining, and no pool fits") {
		t.Errorf("what fits nowhere waits for: %q", answer.GetWaits())
	}
	c.must(nil, "pool", "thaw", "n3/data")
	c.await(time.Minute, "n1 to be free to stop", func(context.Context) (bool, error) {
		out := c.cli("node", "ok-to-stop", "n1")
		return out.code == 0, nil
	})
	c.check(c.Server("n1").Kill())
	out := c.cli("share", "list", "-H").stdout
	if strings.Count(out, "default") != 5 || strings.Contains(out, " n1/data") || strings.Contains(out, "node_down") { // behind a comma is what is to be removed there
		t.Errorf("with n1 switched off: %s", out)
	}
}

// pool is the name of the pool that has the active replica.
func (s *copied) pool() string {
	s.t.Helper()
	share, err := s.show(s.t.Context())
	s.check(err)
	return share.GetReplicas()[0].GetPool()
}

// steady does one thing after the other, until end or the first error, which fails the test.
type steady struct {
	*cluster
	stop  context.CancelFunc // once the current one is done
	over  chan struct{}
	times atomic.Int64
}

// steadily calls do with 0, 1, 2 and so on.
func (c *cluster) steadily(do func(ctx context.Context, i int) error) *steady {
	c.t.Helper()
	stopped, stop := context.WithCancel(c.t.Context())
	ctx, cancel := context.WithCancel(c.t.Context())
	w := &steady{cluster: c, stop: stop, over: make(chan struct{})}
	c.t.Cleanup(func() { stop(); cancel(); <-w.over })
	go func() {
		defer close(w.over)
		for slowest := time.Duration(0); ; w.times.Add(1) {
			select {
			case <-stopped.Done():
				c.t.Logf("%d times, the slowest took %s", w.times.Load(), slowest.Round(time.Millisecond))
				return
			case <-time.After(10 * time.Millisecond):
			}
			began := time.Now()
			if err := do(ctx, int(w.times.Load())); err != nil {
				if ctx.Err() == nil { // or the test has ended
					c.t.Errorf("number %d: %v", w.times.Load(), err)
				}
				return
			}
			slowest = max(slowest, time.Since(began))
		}
	}()
	return w
}

// goesOn waits until it was done twice more: once from the beginning.
func (w *steady) goesOn() {
	w.t.Helper()
	until := w.times.Load() + 2
	w.await(time.Minute, "a client to go on", func(context.Context) (bool, error) {
		select {
		case <-w.over:
			return false, local.Fatal(errors.New("it has failed"))
		default:
			return w.times.Load() >= until, nil
		}
	})
}

// keepWriting is a client that writes a file, reads it, and goes on with the next one, all at one URL.
func (s *copied) keepWriting() *steady {
	s.t.Helper()
	share, err := s.show(s.t.Context())
	s.check(err)
	files, err := s.at(share.GetLocations()[0].GetUrl())
	s.check(err)
	s.t.Cleanup(files.Close)
	return s.steadily(func(ctx context.Context, i int) error {
		name, text := fmt.Sprint("file-", i), fmt.Sprint("text ", i)
		if err := files.Put(ctx, name, strings.NewReader(text), int64(len(text))); err != nil {
			return err
		}
		got, err := read(ctx, files, name)
		if err == nil && string(got) != text {
			err = fmt.Errorf("%s reads %q", name, got)
		}
		return err
	})
}

// end returns how many times it was done.
func (w *steady) end() int {
	w.stop()
	<-w.over
	return int(w.times.Load())
}
