package cluster_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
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

// TestAnnounceOutlastsOlderLeaderThatRejectsTheClock uses the response of release 0.5.0.
func TestAnnounceOutlastsOlderLeaderThatRejectsTheClock(t *testing.T) {
	t.Parallel()
	const rejection = "clock: is 2m0s behind that of the leader n1; correct it, keep it synchronised with chrony or systemd-timesyncd, and try again: "
	var rejections atomic.Int64
	c := clustertest.New(t)
	c.ServerOptions = []grpc.ServerOption{grpc.UnaryInterceptor(func(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		if info.FullMethod == peerv1.PeerService_Announce_FullMethodName && rejections.Add(-1) >= 0 {
			return nil, status.Error(codes.FailedPrecondition, rejection+cairn.ErrPrecondition.Error())
		}
		return handler(ctx, request)
	})}
	c.Grow(2)
	follower := slices.IndexFunc(c.Nodes, func(s *clustertest.Server) bool { return !s.IsLeader() })
	rejections.Store(3)
	c.Announce(follower)
	if left := rejections.Load(); left >= 0 {
		t.Errorf("%d rejections were not used", left)
	}
}

func TestScheduledWorkNeedsASecondClockThatAgrees(t *testing.T) {
	t.Parallel()
	var offsets [3]atomic.Int64
	now := func(index int) time.Time { return time.Now().Add(time.Duration(offsets[index].Load())) }
	c := clustertest.New(t)
	c.Configure = func(index int, config *cluster.Config) { config.Now = func() time.Time { return now(index) } }
	c.Grow(3)
	const month = 30 * 24 * time.Hour
	for _, test := range []struct {
		name           string
		sender, leader time.Duration
		isRejected     bool
	}{
		{name: "sender is minutes off", sender: 10 * time.Minute},
		{name: "sender is a month ahead", sender: month, isRejected: true},
		{name: "sender is a month behind", sender: -month, isRejected: true},
		{name: "leader is a month ahead", leader: month},
	} {
		c.WaitFor(test.name, func() bool {
			leader := slices.IndexFunc(c.Nodes, func(s *clustertest.Server) bool { return s.IsLeader() })
			if leader < 0 {
				return false
			}
			sender := (leader + 1) % 3
			offsets[leader].Store(int64(test.leader))
			offsets[sender].Store(int64(test.sender))
			offsets[(leader+2)%3].Store(0)
			id := c.Nodes[sender].Identity().Node
			for _, command := range []fsm.Command{&fsm.CutScheduled{Node: id}, &fsm.CutScheduledGroup{Node: id}, &fsm.StartBackup{Node: id}} {
				result, err := c.Nodes[sender].Apply(t.Context(), fsm.Meta{At: now(sender).UnixNano(), Actor: "node/" + string(id)}, command)
				isRejected := errors.Is(result.Err, cairn.ErrPrecondition) && strings.Contains(result.Err.Error(), "clock: is ")
				if err != nil || isRejected != test.isRejected {
					t.Logf("%s: %T: %v, %v", test.name, command, err, result.Err)
					return false
				}
			}
			return true
		})
	}
}
