package cluster_test

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/connectivity"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
)

func TestTransferLeadership(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 4) // Three of the four nodes are voters.
	leader := c.Leader()
	var target, standby cairn.NodeID
	for _, m := range leader.Status().Members {
		switch {
		case m.Node.ID == leader.Identity().Node:
		case m.Votes:
			target = m.Node.ID
		default:
			standby = m.Node.ID
		}
	}
	for name, test := range map[string]struct {
		to   cairn.NodeID
		want error
	}{
		"itself":         {leader.Identity().Node, cairn.ErrPrecondition},
		"without a vote": {standby, cairn.ErrPrecondition},
		"unknown node":   {"x", cairn.ErrNotFound},
	} {
		if err := leader.TransferLeadership(t.Context(), test.to); !errors.Is(err, test.want) {
			t.Errorf("to %s: %v, want %v", name, err, test.want)
		}
	}
	if err := leader.TransferLeadership(t.Context(), target); err != nil {
		t.Fatal(err)
	}
	c.WaitFor("the transfer target leads and writes", func() bool {
		next := c.FindLeader()
		return next != nil && next.Identity().Node == target && clustertest.Write(t.Context(), next, "x") == nil
	})
	if err := leader.TransferLeadership(t.Context(), ""); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("TransferLeadership() on a follower = %v", err)
	}
}

// TestIssueUserSignsAndRecordsCertificate checks that the certificate names the user, that the
// replicated state holds its serial number, and that a retry returns the same serial number.
func TestIssueUserSignsAndRecordsCertificate(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	csr, _, err := identity.NewRequest(nil)
	if err != nil {
		t.Fatal(err)
	}
	meta := clustertest.Meta()
	meta.Token = "00000000-0000-4000-8000-000000000002"
	for range 2 {
		text, err := leader.IssueUser(t.Context(), meta, "alice", cairn.UserMember, "default", csr, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		block, _ := pem.Decode(text)
		certificate, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		if subject, err := identity.SubjectOf(certificate); err != nil || subject.String() != "user/alice" {
			t.Errorf("subject %v, %v", subject, err)
		}
		if row := leader.View().User("alice"); row == nil || row.Serial != identity.Serial(certificate) {
			t.Errorf("row %+v, certificate %s", row, identity.Serial(certificate))
		}
		if _, err := certificate.Verify(x509.VerifyOptions{
			Roots: leader.Identity().Roots(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}); err != nil {
			t.Error(err)
		}
	}
	for _, s := range c.Nodes {
		if s != leader {
			if _, err := s.IssueUser(t.Context(), clustertest.Meta(), "bob", cairn.UserReader, "", csr, time.Hour); !errors.Is(err, cairn.ErrUnavailable) {
				t.Errorf("at %s: %v", s.Name, err)
			}
		}
	}
}

// TestLeaderJobsRunOnlyOnLeader checks that a job in Config.Duties runs only on the leader, is
// canceled with the term, and delays the node's next term until it returns.
func TestLeaderJobsRunOnlyOnLeader(t *testing.T) {
	t.Parallel()
	const nodes = 3
	var running, started [nodes]atomic.Int32
	var slow atomic.Int32 // index of the node whose leader job blocks until the release channel is closed
	slow.Store(-1)
	release := make(chan struct{})
	c := clustertest.New(t)
	c.Configure = func(index int, config *cluster.Config) {
		config.Duties = []func(context.Context){func(ctx context.Context) {
			if n := running[index].Add(1); n != 1 {
				t.Errorf("%d leader jobs run on node %d", n, index)
			}
			started[index].Add(1)
			<-ctx.Done()
			if slow.Load() == int32(index) {
				<-release
			}
			running[index].Add(-1)
		}}
	}
	releaseDuty := sync.OnceFunc(func() { close(release) })
	// Unblock the leader job on exit, because closing a node waits for its jobs.
	defer releaseDuty()
	c.Grow(nodes)
	first := c.Leader()
	firstIndex := c.Index(first)
	slow.Store(int32(firstIndex))
	c.WaitFor("the leader runs its job", func() bool { return running[firstIndex].Load() == 1 })
	terms := started[firstIndex].Load()
	observer := c.Nodes[(firstIndex+1)%nodes]
	otherLeader := func() *clustertest.Server {
		for i, s := range c.Nodes {
			if i != firstIndex && s.IsLeader() && running[i].Load() == 1 {
				return s
			}
		}
		return nil
	}
	// Retry the transfer, because a loaded machine may cause extra elections.
	c.WaitFor("another node becomes leader and runs its job", func() bool {
		_ = first.TransferLeadership(t.Context(), "")
		return otherLeader() != nil
	})
	before, elected := observer.Status().Term, uint64(0)
	c.WaitFor("the first leader is elected again", func() bool {
		if s := otherLeader(); s != nil {
			_ = s.TransferLeadership(t.Context(), first.Identity().Node)
		}
		status := observer.Status()
		elected = status.Term
		return status.Leader == first.Identity().Node && status.Term > before
	})
	// The read must fail, because the re-elected leader may not serve until its job from the
	// previous term has returned.
	if _, err := observer.ReadView(t.Context()); err == nil && observer.Status().Term == elected || started[firstIndex].Load() != terms {
		t.Errorf("a term started while the previous term's job was still running")
	}
	releaseDuty()
	c.WaitFor("the first leader runs its job again", func() bool {
		if s := otherLeader(); s != nil {
			_ = s.TransferLeadership(t.Context(), first.Identity().Node)
		}
		return started[firstIndex].Load() > terms
	})
}

// TestCommandDoesNotWaitForADeadLeader checks that a follower soon gives up forwarding a command to
// a dead leader. Otherwise all of the follower's status reports would queue behind that command,
// including the report that a standby replica has taken over.
func TestCommandDoesNotWaitForADeadLeader(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	leader := c.Leader()
	dead, follower := leader.Identity().Node, c.Nodes[(c.Index(leader)+1)%3]
	conn, err := follower.ReadyConn(t.Context(), dead)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	c.Kill(c.Index(leader))
	conn.WaitForStateChange(ctx, connectivity.Ready)
	self := follower.Identity().Node
	_, err = follower.Apply(ctx, fsm.Meta{At: 1, Actor: "node/" + string(self)}, &fsm.ReportReplicas{Node: self})
	if ctx.Err() != nil {
		t.Fatalf("the command waited until its deadline: %v", err)
	}
}
