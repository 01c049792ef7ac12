package cluster_test

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
)

// TestRejoinWithEmptyDataDir rejoins a voter that lost its data directory. Its vote must count
// again, so that the cluster survives the loss of another node. A server that uses the old
// directory is rejected.
func TestRejoinWithEmptyDataDir(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	createShareTypeOnLeader(t, c, "before")
	index := slices.IndexFunc(c.Nodes, func(s *clustertest.Server) bool { return !s.IsLeader() })
	s := c.Nodes[index]
	name, id, old := s.Name, s.Identity().Node, s.DataDir
	if _, _, err := c.Leader().RejoinToken(t.Context(), clustertest.Meta(), name, 0); !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "is up") {
		t.Errorf("RejoinToken() for a node that is up = %v", err)
	}
	if _, _, err := c.Leader().RejoinToken(t.Context(), clustertest.Meta(), "n9", 0); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("RejoinToken() for an unknown node = %v", err)
	}
	c.Kill(index)
	var token string
	c.WaitFor("a token for a node that is down", func() (ok bool) {
		var err error
		token, _, err = c.Leader().RejoinToken(t.Context(), clustertest.Meta(), name, 0)
		if err != nil && !errors.Is(err, cairn.ErrPrecondition) && !errors.Is(err, cairn.ErrUnavailable) {
			t.Fatal(err)
		}
		return err == nil
	})
	s.DataDir = filepath.Join(t.TempDir(), "new")
	identity, err := joinCluster(t, s.DataDir, token)
	if err != nil {
		t.Fatal(err)
	}
	if identity.Node != id || len(identity.Pools) != 1 || identity.Pools[0].Name != "p" {
		t.Errorf("rejoined as node %s with pools %+v, want %s with its former pool", identity.Node, identity.Pools, id)
	}
	c.Open(index)
	if !s.HasEmptyLog() {
		t.Error("the node has state before it announced itself")
	}
	c.Announce(index)
	c.Settle()
	mustReadShareType(t, c, s, "before")

	t.Run("old directory", func(t *testing.T) {
		c.Nodes = append(c.Nodes, &clustertest.Server{Name: name, DataDir: old})
		defer func() { c.Nodes = c.Nodes[:3] }()
		defer c.Kill(3)
		c.Open(3)
		expectNodeStopsAsRemoved(t, c.Nodes[3])
	})
	// Restart the node to check that it does not mistake the rejoin for a disk rollback.
	c.Restart(index)
	c.Settle()
	for e := range c.Leader().View().Events(0) {
		if e.Kind == "node.rewound" {
			t.Errorf("unexpected event: %s", e.Message())
		}
	}
	c.Kill((index + 1) % 3)
	createShareTypeOnLeader(t, c, "after")
	mustReadShareType(t, c, s, "after")
}

// TestRejoinAfterRecovery checks that a node declared lost during quorum recovery can rejoin.
func TestRejoinAfterRecovery(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 2)
	createShareTypeOnLeader(t, c, "before")
	c.WaitFor("the survivor has the first write", func() bool { return c.Nodes[0].View().Type("before") != nil })
	c.Kill(0)
	c.Kill(1)
	r := openRecovery(t, c.Nodes[0])
	nodes, err := r.Check(t.Context(), []string{"n2"})
	if err == nil {
		err = r.ForceSingleVoter(nodes)
	}
	if err != nil {
		t.Fatal(err)
	}
	closeRecovery(t, r)
	c.Restart(0)
	token, _, err := c.Leader().RejoinToken(t.Context(), clustertest.Meta(), "n2", 0)
	if err != nil {
		t.Fatal(err)
	}
	c.Nodes[1].DataDir = t.TempDir()
	if _, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: c.Nodes[1].DataDir, Token: token, Hosts: []string{"127.0.0.1"}}); err != nil {
		t.Fatal(err)
	}
	c.Open(1)
	c.Announce(1)
	c.Settle()
	mustReadShareType(t, c, c.Nodes[1], "before")
}
