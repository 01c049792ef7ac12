package cluster_test

import (
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/fsm"
)

// heartbeatBlocker blocks a server's heartbeats while the rest of the server keeps running.
type heartbeatBlocker struct{ wait atomic.Pointer[chan struct{}] }

// freeSpaceHook serves as Config.Free, which every heartbeat calls. It blocks between
// blockHeartbeats and unblockHeartbeats.
func (s *heartbeatBlocker) freeSpaceHook() map[cairn.PoolID]int64 {
	if wait := s.wait.Load(); wait != nil {
		<-*wait
	}
	return nil
}

func (s *heartbeatBlocker) blockHeartbeats() {
	wait := make(chan struct{})
	s.wait.Store(&wait)
}

func (s *heartbeatBlocker) unblockHeartbeats() { close(*s.wait.Swap(nil)) }

// observeLeaseWhenMarkedDown returns a channel that reports whether the server holds a lease at the
// moment it is committed as down.
func observeLeaseWhenMarkedDown(s *clustertest.Server) (held <-chan bool, cancel func()) {
	down := make(chan bool, 1)
	return down, s.Machine().Subscribe(func([]fsm.Change) {
		if s.View().Node(s.Identity().Node).State == cairn.NodeDown {
			select {
			case down <- s.LeaseValid():
			default:
			}
		}
	})
}

// TestLeaseEndsBeforeTheNodeIsDown blocks only a node's heartbeats. The node must hold no lease
// when it is committed as down, and must get none before it is committed as up.
func TestLeaseEndsBeforeTheNodeIsDown(t *testing.T) {
	t.Parallel()
	var heartbeats heartbeatBlocker
	c := clustertest.New(t)
	c.Configure = func(index int, config *cluster.Config) {
		if index == 2 {
			config.Free = heartbeats.freeSpaceHook
		}
	}
	c.Grow(3)
	victim := c.Nodes[2]
	id := victim.Identity().Node
	c.WaitFor("the node holds a lease", func() bool { return victim.LeaseValid() })
	down, cancel := observeLeaseWhenMarkedDown(victim)
	defer cancel()
	heartbeats.blockHeartbeats()
	if <-down {
		t.Error("the node held a lease when it was committed as down")
	}
	if victim.LeaseValid() {
		t.Error("the node holds a lease while it is down")
	}
	heartbeats.unblockHeartbeats()
	c.WaitFor("the node holds a lease again", func() bool { return victim.LeaseValid() })
	if state := c.Leader().View().Node(id).State; state != cairn.NodeUp {
		t.Errorf("the node holds a lease but is committed as %s", state)
	}
}

// TestLeaseExpiresWhileRenewalIsPaused checks that the lease of a running node has expired when
// Withhold returns, and is granted again after release.
func TestLeaseExpiresWhileRenewalIsPaused(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t)
	c.Grow(3)
	victim := c.Nodes[2]
	id := victim.Identity().Node
	c.WaitFor("the node's lease is withheld", func() bool {
		leader := c.Leader()
		holds, release, err := leader.Withhold(t.Context(), id)
		if err != nil {
			return false // Retry, because the leader changed.
		}
		valid := victim.LeaseValid()
		// A successful linearizable read proves that no other node became leader meanwhile.
		if _, err := leader.ReadView(t.Context()); valid && err == nil && holds() {
			t.Error("the node holds a lease after Withhold returned")
		}
		release(0)
		return holds()
	})
	c.WaitFor("the node holds a lease again", func() bool { return victim.LeaseValid() })
	c.WaitFor("Withhold fails on a follower", func() bool {
		for _, node := range c.Nodes {
			if node != c.Leader() {
				_, _, err := node.Withhold(t.Context(), id)
				return err != nil
			}
		}
		return false
	})
}
