package cluster_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
)

// faultyLog is a log store on a disk that can be full or hang.
type faultyLog struct {
	raft.LogStore
	full atomic.Bool
	hung atomic.Pointer[chan struct{}]
}

func (l *faultyLog) StoreLogs(logs []*raft.Log) error {
	if l.full.Load() {
		return syscall.ENOSPC
	}
	if wait := l.hung.Load(); wait != nil {
		<-*wait
	}
	return l.LogStore.StoreLogs(logs)
}

func startClusterWithFaultyLogs(t *testing.T, n int) (*clustertest.Cluster, []*faultyLog) {
	t.Helper()
	c := clustertest.New(t)
	c.Timing.Raft.Heartbeat, c.Timing.Raft.DiskLimit = 500*time.Millisecond, 500*time.Millisecond
	c.Timing.Lease.TTL = 6 * time.Second // A hung node that is marked down cannot apply its return.
	logs := make([]*faultyLog, n)
	c.Configure = func(index int, config *cluster.Config) {
		config.Middleware = func(inner raft.LogStore) raft.LogStore {
			logs[index] = &faultyLog{LogStore: inner}
			return logs[index]
		}
	}
	c.Grow(n)
	return c, logs
}

// TestFullLeaderDiskTriggersElection checks that the failed write reports the full disk, that
// another node becomes leader, and that the old leader catches up once it has space.
func TestFullLeaderDiskTriggersElection(t *testing.T) {
	t.Parallel()
	c, logs := startClusterWithFaultyLogs(t, 3)
	old := c.Leader()
	full := logs[c.Index(old)]
	full.full.Store(true)
	err := clustertest.Write(t.Context(), old, "x")
	if !errors.Is(err, cairn.ErrUnknownOutcome) || !strings.Contains(err.Error(), syscall.ENOSPC.Error()) {
		t.Errorf("got %v, want %v because of %v", err, cairn.ErrUnknownOutcome, syscall.ENOSPC)
	}
	c.WaitFor("a write on another leader", func() bool {
		leader := c.FindLeader()
		return leader != nil && leader != old && clustertest.Write(t.Context(), leader, "y") == nil
	})
	full.full.Store(false)
	c.WaitFor("the node catches up", func() bool { return old.View().Type("y") != nil })
}

// TestClusterRecoversFromFullDisksOnAllNodes fills the disks of all nodes. Writes fail, no data is
// lost, and the cluster resumes by itself once there is space.
func TestClusterRecoversFromFullDisksOnAllNodes(t *testing.T) {
	t.Parallel()
	c, logs := startClusterWithFaultyLogs(t, 3)
	createShareTypeOnLeader(t, c, "before")
	for _, l := range logs {
		l.full.Store(true)
	}
	if err := clustertest.Write(t.Context(), c.Leader(), "x"); err == nil {
		t.Error("a write was acknowledged although no node could store it")
	}
	for _, l := range logs {
		l.full.Store(false)
	}
	createShareTypeOnLeader(t, c, "after")
	mustReadShareType(t, c, c.Leader(), "before")
}

// TestLeaderWithHungDiskIsReplaced checks that another node becomes leader when the leader's disk
// hangs. It uses complete nodes, with TLS, bbolt and leases.
func TestLeaderWithHungDiskIsReplaced(t *testing.T) {
	t.Parallel()
	c, logs := startClusterWithFaultyLogs(t, 3)
	old := c.Leader()
	wait := make(chan struct{})
	hung := logs[c.Index(old)]
	hung.hung.Store(&wait)
	release := sync.OnceFunc(func() {
		hung.hung.Store(nil)
		close(wait)
	})
	defer release()
	lost := make(chan error, 1)
	go func() { lost <- clustertest.Write(t.Context(), old, "x") }()
	began := time.Now()
	c.WaitFor("a write on another leader", func() bool {
		for _, s := range c.Nodes {
			if s != old && s.IsLeader() {
				return clustertest.Write(t.Context(), s, "y") == nil
			}
		}
		return false
	})
	t.Logf("another leader wrote after %s", time.Since(began))
	if took := time.Since(began); took > 5*time.Second {
		t.Errorf("took %s", took)
	}
	// The hung node takes no part in Raft, but it must still learn the new leader so that it can
	// renew its lease there.
	c.WaitFor("the hung node knows the new leader", func() bool {
		leader, address := old.Leader()
		_, at := c.Leader().Leader()
		return leader != old.Identity().Node && leader == c.Leader().Identity().Node && address == at && !old.IsLeader()
	})
	c.WaitFor("a lease from the new leader", old.LeaseValid)
	// The hung node's state is frozen, so a read there must fail rather than return stale data.
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if view, err := old.ReadView(ctx); err == nil && view.Type("y") == nil {
		t.Error("a read on the hung node returned stale data")
	}
	release()
	if err := <-lost; !errors.Is(err, cairn.ErrUnknownOutcome) {
		t.Errorf("the write that hung: %v, want %v", err, cairn.ErrUnknownOutcome)
	}
	c.WaitFor("the old leader catches up and holds a lease", func() bool { return old.LeaseValid() && old.View().Type("y") != nil })
}

// TestFollowerWithFullDiskIsMarkedDown checks that the follower's reads fail immediately, that the
// leader marks it down with the cause, and that it recovers by itself.
func TestFollowerWithFullDiskIsMarkedDown(t *testing.T) {
	t.Parallel()
	c, logs := startClusterWithFaultyLogs(t, 3)
	index := (c.Index(c.Leader()) + 1) % 3
	full := c.Nodes[index]
	state := func() (cairn.NodeState, string) {
		for _, m := range c.Leader().Status().Members {
			if m.Node.ID == full.Identity().Node {
				return m.Node.State, m.LogError
			}
		}
		return "", ""
	}
	logs[index].full.Store(true)
	c.WaitFor("a write", func() bool { return clustertest.Write(t.Context(), c.Leader(), "x") == nil })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c.WaitFor("a read that reports the full disk", func() bool {
		_, err := full.ReadView(ctx)
		return errors.Is(err, cairn.ErrUnavailable) && strings.Contains(err.Error(), "free some space") && ctx.Err() == nil
	})
	c.WaitFor("the node is down", func() bool {
		now, why := state()
		return now == cairn.NodeDown && why == syscall.ENOSPC.Error() && !full.LeaseValid()
	})
	view := c.Leader().View()
	if got := view.NodeConditions(view.Node(full.Identity().Node)); len(got) == 0 || !strings.Contains(got[0].Message, syscall.ENOSPC.Error()) {
		t.Errorf("the node's conditions do not name the full disk: %+v", got)
	}
	logs[index].full.Store(false)
	c.WaitFor("the node is up", func() bool {
		now, why := state()
		return now == cairn.NodeUp && why == "" && full.LeaseValid()
	})
	mustReadShareType(t, c, full, "x")
}
