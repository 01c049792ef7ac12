package systemtest

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
)

// TestPartitionFencesOldActive partitions the server that is both Raft leader and active replica
// while a client keeps writing to it. The partition drops outbound packets, inbound packets, or
// both. After another server has acknowledged a write, the old server must acknowledge none, even
// if it restarts with its old epoch while still partitioned.
func TestPartitionFencesOldActive(t *testing.T) {
	t.Parallel()
	withNetwork(t, 3, func(t *testing.T, n *networkCluster) {
		n.mustSucceed(n.Start(t.Context(), 3))
		s := n.createReplicatedShare("docs", 3)
		for _, p := range []struct {
			name           string
			mute, deaf     bool // mute drops the server's outbound packets, deaf its inbound packets
			restartedAlone bool
		}{
			{name: "mute", mute: true},
			{name: "deaf", deaf: true},
			{name: "cut off and restarted", mute: true, deaf: true, restartedAlone: true},
		} {
			startedAt := time.Now()
			old := s.promoteReplicaOnLeader()
			s.writeFile(p.name, "before")
			s.awaitNoReplicationLag()
			client := s.startStaleClient(old)
			heal := n.partitionServer(old, p.mute, p.deaf)
			s.writeAfterFailover(old, p.name, "after")
			failedOverAt := time.Now()
			client.awaitAttempts(10)
			if p.restartedAlone {
				n.mustSucceed(old.Kill())
				n.mustSucceed(old.Start())
				client.awaitAttempts(40)
			}
			if lastAcked := client.stopAndWait(); lastAcked.After(failedOverAt) {
				t.Errorf("%s: %s acknowledged a write that began %s after another server had acknowledged one", p.name, old.Name, lastAcked.Sub(failedOverAt))
			}
			n.mustSucceed(heal(t.Context()))
			s.awaitReplicasInSync(3)
			s.awaitNoReplicationLag()
			s.expectFile(p.name, "after")
			t.Logf("%s: first write to another node after %s", p.name, failedOverAt.Sub(startedAt).Round(time.Millisecond))
		}
	})
}

func (n *networkCluster) partitionServer(s *local.Server, mute, deaf bool) (heal func(context.Context) error) {
	n.t.Helper()
	var others []string
	for _, other := range n.Servers() {
		if other != s {
			others = append(others, other.Host)
		}
	}
	heal, err := n.wires.Cut(n.t.Context(), wires.WiresOf(s.Host, others, mute, deaf))
	n.mustSucceed(err)
	return heal
}

// promoteReplicaOnLeader makes the replica on the Raft leader's node active, and returns that
// server.
func (s *replicatedShare) promoteReplicaOnLeader() *local.Server {
	s.t.Helper()
	leader := s.leaderServer()
	if s.activeServer() != leader {
		s.mustRun(nil, "share", "promote", s.name, "--to", leader.Name)
	}
	return leader
}

// writeAfterFailover retries writing a file until a server other than the formerly active one
// accepts it.
func (s *replicatedShare) writeAfterFailover(old *local.Server, name, content string) {
	s.t.Helper()
	var others []*local.Server
	for _, other := range s.Servers() {
		if other != old {
			others = append(others, other)
		}
	}
	s.waitUntil(time.Minute, "a write to a node other than "+old.Name, func(ctx context.Context) (bool, error) {
		api, err := s.API(others[0])
		if err != nil {
			return false, err
		}
		share, err := getShareAt(ctx, api, s.name)
		if err != nil || share.GetReplicas()[0].GetNode() == old.Name || len(share.GetLocations()) == 0 {
			return false, err
		}
		files, err := s.dialURL(share.GetLocations()[0].GetUrl())
		if err != nil {
			return false, err
		}
		defer files.Close()
		err = files.Put(ctx, name, strings.NewReader(content), int64(len(content)))
		return err == nil, err
	})
}

// staleClient keeps writing to a single server and ignores all errors.
type staleClient struct {
	files          *dav.Client
	stop           chan struct{}
	tried          chan struct{}
	group          sync.WaitGroup
	lastAckedStart time.Time // start time of the last acknowledged write
}

func (s *replicatedShare) startStaleClient(at *local.Server) *staleClient {
	s.t.Helper()
	share, err := s.getShare(s.t.Context())
	s.mustSucceed(err)
	if share.GetReplicas()[0].GetNode() != at.Name {
		s.t.Fatalf("share %s is not at %s", s.name, at.Name)
	}
	files, err := s.dialURL(share.GetLocations()[0].GetUrl())
	s.mustSucceed(err)
	c := &staleClient{files: files, stop: make(chan struct{}), tried: make(chan struct{})}
	c.group.Go(func() { c.writeLoop(s.t.Context()) })
	return c
}

func (c *staleClient) writeLoop(ctx context.Context) {
	for {
		startedAt := time.Now()
		if err := c.files.Put(ctx, "split", strings.NewReader("x"), 1); err == nil {
			c.lastAckedStart = startedAt
		}
		select {
		case c.tried <- struct{}{}:
		case <-c.stop:
			return
		case <-time.After(20 * time.Millisecond):
			// No goroutine is receiving from c.tried, so continue. The delay avoids a busy loop
			// while connections are refused.
		}
	}
}

// awaitAttempts waits for the given number of write attempts.
func (c *staleClient) awaitAttempts(attempts int) {
	for range attempts {
		<-c.tried
	}
}

// stopAndWait stops the client and returns the start time of the last acknowledged write.
func (c *staleClient) stopAndWait() time.Time {
	close(c.stop)
	c.group.Wait()
	c.files.Close()
	return c.lastAckedStart
}
