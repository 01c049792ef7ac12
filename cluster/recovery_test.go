package cluster_test

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
)

// TestRecoveryFromQuorumLoss loses two of three voters. Recovery must succeed only once both are
// certainly down, must retain the survivor's state, and must keep the lost nodes from returning.
func TestRecoveryFromQuorumLoss(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	createShareTypeOnLeader(t, c, "before")
	const survivor = 1
	lost := []int{0, 2}
	c.WaitFor("the survivor has the first write", func() bool { return c.Nodes[survivor].View().Type("before") != nil })
	names := []string{c.Nodes[0].Name, c.Nodes[2].Name}
	if _, err := cluster.NewRecovery(c.Nodes[survivor].DataDir, slog.New(slog.DiscardHandler)); !errors.Is(err, cairn.ErrInUse) {
		t.Fatalf("NewRecovery while the server runs: %v, want %v", err, cairn.ErrInUse)
	}
	c.Kill(survivor)
	expectRejected := func(word string, names ...string) {
		t.Helper()
		r := openRecovery(t, c.Nodes[survivor])
		if _, err := r.Check(t.Context(), names); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), word) {
			t.Errorf("Check of %q: %v, want %v with %q", names, err, cairn.ErrPrecondition, word)
		}
		closeRecovery(t, r)
	}
	expectRejected("answers", names...)
	c.Kill(lost[0])
	expectRejected("answers", names...)
	expectRejected("quorum", names[0])
	c.Kill(lost[1])
	// Simulate a paused node, which may resume later: the kernel accepts its connections, but
	// nothing responds.
	paused, err := net.Listen("tcp", c.Nodes[lost[1]].Address)
	if err != nil {
		t.Fatal(err)
	}
	expectRejected("may still run", names...)
	if err := paused.Close(); err != nil {
		t.Fatal(err)
	}
	expectRejected("--lost " + strings.Join(names, ","))
	expectRejected("--lost "+names[1], names[0])
	r := openRecovery(t, c.Nodes[survivor])
	nodes, err := r.Check(t.Context(), names)
	if err == nil {
		err = r.ForceSingleVoter(nodes)
	}
	if err != nil {
		t.Fatal(err)
	}
	closeRecovery(t, r)
	c.Restart(survivor)
	c.WaitFor("a write on the survivor", func() bool { return clustertest.Write(t.Context(), c.Nodes[survivor], "after") == nil })
	mustReadShareType(t, c, c.Nodes[survivor], "before")
	for _, name := range names {
		if node := c.Nodes[survivor].View().NodeByName(name); node == nil || !node.Lost || node.State != cairn.NodeDown {
			t.Errorf("node %s: %+v, want it lost", name, node)
		}
	}
	c.Open(lost[0]) // In their old configuration, the two lost nodes form a quorum.
	c.Open(lost[1])
	for _, i := range lost {
		expectNodeStopsAsRemoved(t, c.Nodes[i])
	}
	mustReadShareType(t, c, c.Nodes[survivor], "after")
}

func openRecovery(t *testing.T, s *clustertest.Server) *cluster.Recovery {
	t.Helper()
	r, err := cluster.NewRecovery(s.DataDir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func closeRecovery(t *testing.T, r *cluster.Recovery) {
	t.Helper()
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
}
