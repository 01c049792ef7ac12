package cluster_test

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// createShareTypeOnLeader creates a share type on the current leader, retrying across leader
// changes.
func createShareTypeOnLeader(t *testing.T, c *clustertest.Cluster, name string) {
	t.Helper()
	c.WaitFor("a write", func() bool {
		err := clustertest.Write(t.Context(), c.Leader(), name)
		return err == nil || errors.Is(err, cairn.ErrExists)
	})
}

func mustReadShareType(t *testing.T, c *clustertest.Cluster, s *clustertest.Server, name string) {
	t.Helper()
	c.WaitFor("a read at "+s.Name, func() bool {
		view, err := s.ReadView(t.Context())
		if errors.Is(err, cairn.ErrUnavailable) {
			return false // Retry, because an election is in progress.
		}
		if err != nil || view.Type(name) == nil {
			t.Fatalf("%s does not see %s: stale, or %v", s.Name, name, err)
		}
		return true
	})
}

func TestEveryNodeReadsWhatWasWritten(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	for i := range 20 {
		name := fmt.Sprintf("t%d", i)
		createShareTypeOnLeader(t, c, name)
		for _, s := range c.Nodes {
			mustReadShareType(t, c, s, name)
		}
	}
	for _, s := range c.Nodes {
		if cl := s.View().Cluster(); cl == nil || cl.ID != s.Identity().Cluster.ID {
			t.Errorf("%s: cluster row %+v", s.Name, cl)
		}
	}
}

// TestSlowNodeReachesPatientCluster delays each connection for longer than Timing.Dial.
func TestSlowNodeReachesPatientCluster(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t)
	c.Timing.Dial = 100 * time.Millisecond
	c.Configure = func(_ int, config *cluster.Config) {
		config.Network = &cluster.Network{Dial: func(ctx context.Context, address string) (net.Conn, error) {
			select {
			case <-time.After(2 * c.Timing.Dial):
			case <-ctx.Done():
			}
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}}
	}
	c.Grow(2)
	createShareTypeOnLeader(t, c, "t")
	mustReadShareType(t, c, c.Nodes[1], "t")
}

// TestLeaderFailover kills the leader. Another node must lead and accept writes, and the old leader
// must be marked down, then up after it restarts.
func TestLeaderFailover(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	createShareTypeOnLeader(t, c, "before")
	old := c.Leader()
	id, index := old.Identity().Node, c.Index(old)
	c.Kill(index)
	createShareTypeOnLeader(t, c, "after")
	c.WaitFor("the dead node is committed as down", func() bool {
		return c.Leader().View().Node(id).State == cairn.NodeDown
	})
	c.Restart(index)
	mustReadShareType(t, c, c.Nodes[index], "after")
	c.WaitFor("the restarted node is up and holds a lease", func() bool {
		return c.Leader().View().Node(id).State == cairn.NodeUp && c.Nodes[index].LeaseValid()
	})
}

func TestUnavailableWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t)
	c.Timing.Election = 500 * time.Millisecond
	c.Grow(3)
	createShareTypeOnLeader(t, c, "before")
	leader := c.Leader()
	for i, s := range c.Nodes {
		if s != leader {
			c.Kill(i)
		}
	}
	c.WaitFor("the leader steps down", func() bool { return !leader.IsLeader() })
	began := time.Now()
	err := clustertest.Write(t.Context(), leader, "lost")
	if !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("write: %v, want %v", err, cairn.ErrUnavailable)
	}
	if !strings.Contains(err.Error(), "of 3 voters seem to answer") {
		t.Errorf("the message does not say how many voters answer: %v", err)
	}
	if took := time.Since(began); took > 3*time.Second {
		t.Errorf("the write took %s to fail", took)
	}
	if _, err := leader.ReadView(t.Context()); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("read: %v, want %v", err, cairn.ErrUnavailable)
	}
	if leader.View().Type("before") == nil {
		t.Error("a stale read does not work without a quorum")
	}
}

// TestReadsStayFreshDuringLeaderTransfers transfers leadership while writes continue. Every node
// must immediately see every acknowledged write.
func TestReadsStayFreshDuringLeaderTransfers(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	for round := range 8 {
		name := fmt.Sprintf("t%d", round)
		leader := c.Leader()
		transferred := make(chan error, 1)
		go func() { transferred <- leader.TransferLeadership(t.Context(), "") }()
		createShareTypeOnLeader(t, c, name)
		for _, s := range c.Nodes {
			mustReadShareType(t, c, s, name)
		}
		if err := <-transferred; err != nil && !errors.Is(err, cairn.ErrUnavailable) {
			t.Error(err)
		}
	}
}

func TestNonVoterReplacesFailedVoter(t *testing.T) {
	t.Parallel()
	// Seven nodes share the processor time of one process. A node that misses a timeout reconnects
	// to all others, so with short timeouts a busy machine would do little else than TLS handshakes.
	c := clustertest.New(t)
	c.Timing.Raft.Heartbeat, c.Timing.Raft.Commit = 2*time.Second, 500*time.Millisecond
	c.Timing.Lease.TTL, c.Timing.Heartbeat = 6*time.Second, 500*time.Millisecond
	c.Timing.Probe, c.Timing.Dial, c.Timing.Election = 3*time.Second, 10*time.Second, 10*time.Second
	c.Grow(7)
	standby := make(map[cairn.NodeID]bool)
	for _, m := range c.Leader().Status().Members {
		if !m.Votes {
			standby[m.Node.ID] = true
		}
	}
	if len(standby) != 2 {
		t.Fatalf("%d nodes do not vote, want 2", len(standby))
	}
	victim := 0
	for i, s := range c.Nodes {
		if !s.IsLeader() && !standby[s.Identity().Node] {
			victim = i
		}
	}
	dead := c.Nodes[victim].Identity().Node
	c.Kill(victim)
	c.WaitFor("a non-voter replaces the dead voter", func() bool {
		voters, replaced := 0, false
		for _, m := range c.Leader().Status().Members {
			if m.Votes {
				voters++
				replaced = replaced || standby[m.Node.ID]
			}
			if m.Node.ID == dead && m.Votes {
				return false
			}
		}
		return voters == 5 && replaced
	})
	createShareTypeOnLeader(t, c, "after")
	for i, s := range c.Nodes {
		if i != victim {
			mustReadShareType(t, c, s, "after")
		}
	}
}

// TestCatchUpFromSnapshot stops a node until the others have truncated the entries that it needs,
// with frequent snapshots. It then restarts all nodes from their snapshots.
func TestCatchUpFromSnapshot(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t)
	c.Timing.Raft.SnapshotEvery, c.Timing.Raft.SnapshotCheck, c.Timing.Raft.TrailingLogs = 20, 20*time.Millisecond, 5
	c.Grow(3)
	away := 0
	if c.Nodes[away].IsLeader() {
		away = 1
	}
	c.Kill(away)
	for i := range 100 {
		createShareTypeOnLeader(t, c, fmt.Sprintf("t%d", i))
	}
	c.Restart(away)
	mustReadShareType(t, c, c.Nodes[away], "t0")
	mustReadShareType(t, c, c.Nodes[away], "t99")
	for i := range c.Nodes {
		c.Kill(i)
	}
	for i := range c.Nodes {
		c.Open(i)
	}
	c.Settle()
	want := c.Leader()
	view, err := want.ReadView(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if view.Type("t0") == nil || view.Type("t99") == nil {
		t.Error("a restart lost what was committed")
	}
	c.WaitFor("all states are equal", func() bool {
		for _, s := range c.Nodes {
			if s.View().Index() != want.View().Index() || s.View().Digest() != want.View().Digest() {
				return false
			}
		}
		return true
	})
}

// TestClusterFindsNodeAtNewAddress restarts a node at a new address. The cluster must find it
// without manual configuration.
func TestClusterFindsNodeAtNewAddress(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	moved := 0
	if c.Nodes[moved].IsLeader() {
		moved = 1
	}
	old := c.Nodes[moved].Address
	c.Kill(moved)
	c.Nodes[moved].Address = ""
	c.Restart(moved)
	if c.Nodes[moved].Address == old {
		t.Fatal("the node restarted on the same port, want a new one")
	}
	createShareTypeOnLeader(t, c, "after")
	mustReadShareType(t, c, c.Nodes[moved], "after")
	c.Settle()
}

// TestClusterSurvivesChangeOfAllAddresses gives all nodes new addresses while unresponsive
// listeners occupy the old ones. Each node is configured with only the new addresses of the nodes
// started before it.
func TestClusterSurvivesChangeOfAllAddresses(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	createShareTypeOnLeader(t, c, "before")
	for i, s := range c.Nodes {
		c.Kill(i)
		silent, err := net.Listen("tcp", s.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer silent.Close()
		s.Address = ""
	}
	var seeds []string
	c.Configure = func(_ int, config *cluster.Config) {
		config.Seeds = slices.Clone(seeds)
		seeds = append(seeds, config.Advertise)
	}
	for i := range c.Nodes {
		c.Open(i)
	}
	for i, s := range c.Nodes {
		c.Announce(i)
		mustReadShareType(t, c, s, "before")
	}
	c.WaitFor("Raft's configuration has the new addresses", func() bool {
		for _, m := range c.Leader().Status().Members {
			if !slices.Contains(seeds, m.Node.Address) || !m.Votes {
				return false
			}
		}
		return true
	})
	createShareTypeOnLeader(t, c, "after")
}

func TestRemovedNodeStops(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	var victim *clustertest.Server
	for _, s := range c.Nodes {
		if s != leader {
			victim = s
		}
	}
	result, err := leader.RemoveMember(t.Context(), clustertest.Meta(), victim.Identity().Node, false)
	if err != nil || result.Err != nil {
		t.Fatal(err, result.Err)
	}
	for _, m := range leader.Status().Members {
		if m.Node.ID == victim.Identity().Node {
			t.Error("the removed node is still a member")
		}
	}
	expectNodeStopsAsRemoved(t, victim)
	conn, err := victim.Conn(t.Context(), leader.Identity().Node)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := peerv1.NewPeerServiceClient(conn).ReadIndex(t.Context(), &peerv1.ReadIndexRequest{}); status.Code(err) != codes.NotFound {
		t.Errorf("a call by the removed node was not rejected: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := victim.Announce(ctx, cairn.Node{}, nil); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("Announce() by the removed node = %v, want a rejection", err)
	}
	createShareTypeOnLeader(t, c, "after")
}

func expectNodeStopsAsRemoved(t *testing.T, s *clustertest.Server) {
	t.Helper()
	select {
	case err := <-s.Stopped():
		if !errors.Is(err, cairn.ErrDenied) || !strings.Contains(err.Error(), "was removed from cluster test") {
			t.Errorf("the node stopped with %v, want a removal error", err)
		}
	case <-time.After(20 * time.Second):
		t.Error("the removed node did not stop")
	}
}

// TestNodeRemovedWhileDownIsRejected checks that a node that was removed while it was down is
// rejected when it restarts.
func TestNodeRemovedWhileDownIsRejected(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	away := 0
	if c.Nodes[away].IsLeader() {
		away = 1
	}
	id := c.Nodes[away].Identity().Node
	c.Kill(away)
	if result, err := c.Leader().RemoveMember(t.Context(), clustertest.Meta(), id, false); err != nil || result.Err != nil {
		t.Fatal(err, result.Err)
	}
	c.Open(away)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := c.Nodes[away].Node.Announce(ctx, cairn.Node{}, nil); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("got %v, want %v", err, cairn.ErrDenied)
	}
}

// The node that has just died is not yet marked down.
func TestRemovalNeedsResponsiveQuorum(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	first := c.Index(leader)
	c.Kill((first + 1) % 3)
	result, err := leader.RemoveMember(t.Context(), clustertest.Meta(), c.Nodes[(first+2)%3].Identity().Node, false)
	if err != nil || !errors.Is(result.Err, cairn.ErrPrecondition) {
		t.Errorf("RemoveMember() = %v, %v; want a rejection", result.Err, err)
	}
	if err := clustertest.Write(t.Context(), leader, "after"); err != nil {
		t.Error(err)
	}
}

// TestLeaderRemovesItself checks that the next leader removes the old one from Raft's
// configuration.
func TestLeaderRemovesItself(t *testing.T) {
	t.Parallel()
	for name, nodes := range map[string]int{"the others are a majority": 3, "the other needs its vote": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := clustertest.Start(t, nodes)
			old := c.Leader()
			removed := make(chan error, 1)
			go func() {
				result, err := old.RemoveMember(t.Context(), clustertest.Meta(), old.Identity().Node, false)
				removed <- errors.Join(err, result.Err)
			}()
			expectNodeStopsAsRemoved(t, old)
			if nodes == 2 && old.IsLeader() {
				t.Error("the node stops before it has handed over")
			}
			if err := <-removed; err != nil {
				t.Fatal(err)
			}
			c.Kill(c.Index(old))
			c.WaitFor("the new leader removes the old one from Raft's configuration", func() bool {
				leader := c.Leader()
				return len(leader.Status().Members) == nodes-1 && clustertest.Write(t.Context(), leader, "after") == nil
			})
		})
	}
}

func TestNodeMayOnlySendCommandsAboutItself(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	var follower *clustertest.Server
	for _, s := range c.Nodes {
		if s != leader {
			follower = s
		}
	}
	own, other := follower.Identity().Node, leader.Identity().Node
	meta := func(id cairn.NodeID) fsm.Meta {
		return fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(id)}
	}
	node := *follower.View().Node(own)
	impostor := *follower.View().Node(other)
	conn, err := follower.Conn(t.Context(), other)
	if err != nil {
		t.Fatal(err)
	}
	// inOneTerm retries its callback until no election interrupts it. A loaded machine may cause
	// extra elections.
	inOneTerm := func(do func()) {
		t.Helper()
		c.WaitFor("a whole call in one term of the leader", func() bool {
			for _, s := range c.Nodes {
				if s != leader && s.IsLeader() {
					_ = s.TransferLeadership(t.Context(), other)
				}
			}
			term := leader.Status().Term
			if !leader.IsLeader() {
				return false
			}
			do()
			return leader.IsLeader() && leader.Status().Term == term
		})
	}
	for _, test := range []struct {
		name    string
		meta    fsm.Meta
		command fsm.Command
		want    codes.Code
	}{
		{"its own row", meta(own), &fsm.RegisterNode{Node: node}, codes.OK},
		{"its own pools", meta(own), &fsm.RegisterPools{Node: own}, codes.OK},
		{"another's row", meta(own), &fsm.RegisterNode{Node: impostor}, codes.PermissionDenied},
		{"another's row in another's name", meta(other), &fsm.RegisterNode{Node: impostor}, codes.PermissionDenied},
		{"another's pools", meta(own), &fsm.RegisterPools{Node: other}, codes.PermissionDenied},
		{"another's report", meta(own), &fsm.ReportReplica{Node: other}, codes.PermissionDenied},
		{"another's reports", meta(own), &fsm.ReportReplicas{Node: other}, codes.PermissionDenied},
		{"an administrator's command", meta(own), &fsm.DeleteType{Name: "default"}, codes.PermissionDenied},
		{"in a user's name", fsm.Meta{At: 1, Actor: "user/admin"}, &fsm.RegisterPools{Node: own}, codes.PermissionDenied},
	} {
		t.Run(test.name, func(t *testing.T) {
			data := fsm.Encode(test.meta, test.command)
			var response *peerv1.ApplyResponse
			inOneTerm(func() {
				response, err = peerv1.NewPeerServiceClient(conn).Apply(t.Context(), &peerv1.ApplyRequest{Command: data})
			})
			if status.Code(err) != test.want || err == nil && (response.GetRefused() != nil || response.GetUndecided() != nil) {
				t.Errorf("got %v, %v, want %v", response, err, test.want)
			}
		})
	}
	pools := fsm.Encode(meta(own), &fsm.RegisterPools{Node: own})
	if _, err := peerv1.NewPeerServiceClient(conn).Apply(t.Context(), &peerv1.ApplyRequest{Command: fsm.Bundle([][]byte{pools, pools})}); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a bundle: got %v, want %v", err, codes.InvalidArgument)
	}
	// Repeat the checks through Node.Apply on the follower, which must forward only commands about
	// the follower itself.
	var result fsm.Result
	inOneTerm(func() { result, err = follower.Apply(t.Context(), meta(own), &fsm.RegisterNode{Node: node}) })
	if err != nil || result.Err != nil {
		t.Error(err, result.Err)
	}
	inOneTerm(func() { _, err = follower.Apply(t.Context(), clustertest.Meta(), &fsm.DeleteType{Name: "default"}) })
	if !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("got %v, want %v", err, cairn.ErrUnavailable)
	}
}

func TestNodesCompareStateAtCheckpoints(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t)
	c.Timing.Checkpoint = 50 * time.Millisecond
	c.Grow(3)
	createShareTypeOnLeader(t, c, "x")
	for _, s := range c.Nodes {
		c.WaitFor("a checkpoint on "+s.Name, func() bool { index, _ := s.Machine().LastCheckpoint(); return index > 0 })
		if at, diverged := s.Machine().Divergence(); diverged {
			t.Errorf("%s: diverged at %d", s.Name, at)
		}
	}
	// An idle cluster takes no checkpoints. Otherwise each checkpoint would trigger the next one
	// forever.
	leader := c.Leader()
	last, _ := leader.Machine().LastCheckpoint()
	c.WaitFor("the log is quiet", func() bool {
		now, _ := leader.Machine().LastCheckpoint()
		quiet := now == last && leader.View().Index() == now
		last = now
		return quiet
	})
}

func TestOpenRefusesAnEmptyDirectory(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cluster.Open(t.Context(), cluster.Config{DataDir: t.TempDir(), Listener: listener, Advertise: "127.0.0.1:1"}); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("got %v", err)
	}
}

// TestCertificateIsRenewed restarts a node after a third of its certificate's lifetime has passed.
func TestCertificateIsRenewed(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	node := 0
	if c.Nodes[node].IsLeader() {
		node = 1
	}
	old := c.Nodes[node].Identity().Credential().Leaf.SerialNumber
	c.Kill(node)
	c.Configure = func(_ int, config *cluster.Config) {
		config.Now = func() time.Time { return time.Now().Add(130 * 24 * time.Hour) }
	}
	c.Open(node)
	c.WaitFor("a new certificate", func() bool {
		return c.Nodes[node].Identity().Credential().Leaf.SerialNumber.Cmp(old) != 0
	})
	c.Configure = nil
	c.Restart(node) // The restart loads the renewed certificate from disk.
	createShareTypeOnLeader(t, c, "after")
	mustReadShareType(t, c, c.Nodes[node], "after")
}

// TestClusterStartsWithAllCertificatesExpired starts a cluster that was powered off until all node
// certificates expired, so that no leader can renew them.
func TestClusterStartsWithAllCertificatesExpired(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	createShareTypeOnLeader(t, c, "before")
	for i, s := range c.Nodes {
		node := s.Identity()
		c.Kill(i)
		request, key, err := identity.NewRequest([]string{"127.0.0.1"})
		if err != nil {
			t.Fatal(err)
		}
		expired, err := node.Authority().SignNode(request, node.Node, 0, time.Now().Add(-identity.NodeTTL-time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		if err := node.Renew(expired, key); err != nil {
			t.Fatal(err)
		}
	}
	for i := range c.Nodes {
		c.Open(i)
	}
	createShareTypeOnLeader(t, c, "after")
	mustReadShareType(t, c, c.Nodes[0], "before")
}

// TestCertificateIsRenewedWhenHostsChange checks that a node gets a new certificate when its host
// names change.
func TestCertificateIsRenewedWhenHostsChange(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 2)
	node := 0
	if c.Nodes[node].IsLeader() {
		node = 1
	}
	leaf := func() *x509.Certificate { return c.Nodes[node].Identity().Credential().Leaf }
	old := leaf().SerialNumber
	hosts := []string{"10.0.0.7", "files.example.com", "::1"}
	c.Configure = func(_ int, config *cluster.Config) { config.Hosts = hosts }
	c.Restart(node)
	c.WaitFor("a certificate for the new names", func() bool { return leaf().VerifyHostname("files.example.com") == nil })
	if leaf().SerialNumber.Cmp(old) == 0 || leaf().VerifyHostname("10.0.0.7") != nil || leaf().VerifyHostname("127.0.0.1") == nil {
		t.Errorf("certificate hosts = %v and %v", leaf().DNSNames, leaf().IPAddresses)
	}
	c.Nodes[node].SetHosts([]string{"10.0.0.8"})
	c.WaitFor("a certificate for the newest name", func() bool { return leaf().VerifyHostname("10.0.0.8") == nil })
}
