package cluster_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
)

// TestWallClockJumpsDoNotAffectLeases shifts the wall clocks while one node's heartbeats stall. The
// shift must neither extend the node's lease nor get it marked down early: it holds no lease when
// it is committed as down.
func TestWallClockJumpsDoNotAffectLeases(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name          string
		node, leaders time.Duration // wall clock offsets of the stalled node and of the other nodes
	}{
		{"node's clock jumps back", -time.Hour, 0},
		{"other clocks jump forward", 0, time.Hour},
		{"clocks jump apart", -time.Hour, time.Hour},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			var heartbeats heartbeatBlocker
			var offsets [3]atomic.Int64
			c := clustertest.New(t)
			c.Configure = func(index int, config *cluster.Config) {
				config.Now = func() time.Time { return time.Now().Add(time.Duration(offsets[index].Load())) }
				if index == 2 {
					config.Free = heartbeats.freeSpaceHook
				}
			}
			c.Grow(3)
			victim := c.Nodes[2]
			c.WaitFor("the node holds a lease", func() bool { return victim.LeaseValid() && c.FindLeader() != nil })
			down, cancel := observeLeaseWhenMarkedDown(victim)
			defer cancel()
			heartbeats.blockHeartbeats()
			offsets[0].Store(int64(test.leaders))
			offsets[1].Store(int64(test.leaders))
			offsets[2].Store(int64(test.node))
			select {
			case held := <-down:
				if held {
					t.Error("the node held a lease when it was committed as down")
				}
			case <-time.After(time.Minute):
				t.Error("the node was never committed as down")
			}
			if victim.LeaseValid() {
				t.Error("the node holds a lease while it is down")
			}
			heartbeats.unblockHeartbeats()
		})
	}
}

func TestCertificateFollowsTheClockWithoutARestart(t *testing.T) {
	t.Parallel()
	var offset atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(offset.Load())) }
	c := clustertest.New(t)
	c.Configure = func(_ int, config *cluster.Config) { config.Now = now }
	c.Grow(1)
	for _, ahead := range []time.Duration{400 * 24 * time.Hour, 0} {
		offset.Store(int64(ahead))
		c.WaitFor("a valid certificate", func() bool {
			leaf := c.Nodes[0].Identity().Credential().Leaf
			return now().After(leaf.NotBefore) && now().Before(leaf.NotAfter)
		})
	}
}
