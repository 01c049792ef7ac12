package cluster_test

import (
	"os"
	"testing"

	"github.com/cairn-storage/cairn/cluster/clustertest"
)

// TestRolledBackNodeCatchesUp restores a node's data directory from an older image. The cluster
// must record an event, and the node must catch up.
func TestRolledBackNodeCatchesUp(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	c.Leader()
	const old = 2
	dir, image := c.Nodes[old].DataDir, t.TempDir()
	replace := func(from, to string) {
		c.Kill(old)
		if err := os.RemoveAll(to); err != nil {
			t.Fatal(err)
		}
		if err := os.CopyFS(to, os.DirFS(from)); err != nil {
			t.Fatal(err)
		}
	}
	write := func(name string) {
		c.WaitFor("a write of "+name, func() bool {
			leader := c.FindLeader()
			return leader != nil && clustertest.Write(t.Context(), leader, name) == nil
		})
	}
	replace(dir, image)
	write("newer")
	// Restart the node so that it replicates the entry written above.
	c.Restart(old)
	// Retry, because on a busy machine the peers may not record the node's log position before its
	// disk is rolled back.
	c.WaitFor("a rollback event", func() bool {
		c.Restart(old) // On startup the node reports its log position to its peers.
		replace(image, dir)
		c.Restart(old)
		for e := range c.Leader().View().Events(0) {
			if e.Kind == "node.rewound" && e.Ref.Name == c.Nodes[old].Name {
				return true
			}
		}
		return false
	})
	c.WaitFor("the node has caught up", func() bool { return c.Nodes[old].View().Type("newer") != nil })
}
