package guard_test

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// fakePeers is the transport of Raft node a, with simulated peers: b grants its vote when the test
// allows, and c sends heartbeats.
type fakePeers struct {
	consumer      chan raft.RPC
	heartbeat     func(raft.RPC)
	voteRequested chan uint64   // receives the term of each vote request to peer "b"
	vote          chan struct{} // closed to let peer "b" grant its vote
}

func (c *fakePeers) Consumer() <-chan raft.RPC                  { return c.consumer }
func (c *fakePeers) SetHeartbeatHandler(handler func(raft.RPC)) { c.heartbeat = handler }
func (*fakePeers) LocalAddr() raft.ServerAddress                { return "a" }
func (*fakePeers) DecodePeer(address []byte) raft.ServerAddress { return raft.ServerAddress(address) }
func (*fakePeers) EncodePeer(_ raft.ServerID, address raft.ServerAddress) []byte {
	return []byte(address)
}

func (*fakePeers) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (*fakePeers) AppendEntries(_ raft.ServerID, _ raft.ServerAddress, request *raft.AppendEntriesRequest, response *raft.AppendEntriesResponse) error {
	*response = raft.AppendEntriesResponse{Term: request.Term, Success: true}
	return nil
}

func (*fakePeers) RequestPreVote(_ raft.ServerID, _ raft.ServerAddress, request *raft.RequestPreVoteRequest, response *raft.RequestPreVoteResponse) error {
	*response = raft.RequestPreVoteResponse{Term: request.Term, Granted: true}
	return nil
}

func (c *fakePeers) RequestVote(id raft.ServerID, _ raft.ServerAddress, request *raft.RequestVoteRequest, response *raft.RequestVoteResponse) error {
	if id != "b" {
		return errors.New("does not answer")
	}
	c.voteRequested <- request.Term
	<-c.vote
	*response = raft.RequestVoteResponse{Term: request.Term, Granted: true}
	return nil
}

func (*fakePeers) InstallSnapshot(raft.ServerID, raft.ServerAddress, *raft.InstallSnapshotRequest, *raft.InstallSnapshotResponse, io.Reader) error {
	return errors.New("not simulated")
}

func (*fakePeers) TimeoutNow(raft.ServerID, raft.ServerAddress, *raft.TimeoutNowRequest, *raft.TimeoutNowResponse) error {
	return errors.New("not simulated")
}

// sendHeartbeat delivers a heartbeat in which peer "c" claims to lead the given term. Like the
// network transport, it uses a separate goroutine.
func (c *fakePeers) sendHeartbeat(term uint64) (response <-chan raft.RPCResponse) {
	rpc, responded := raft.RPC{Command: &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("c"), Addr: []byte("c")}, Term: term,
	}}, make(chan raft.RPCResponse, 1)
	rpc.RespChan = responded
	go c.heartbeat(rpc)
	return responded
}

// testNode is a real Raft node connected to fakePeers.
type testNode struct {
	*raft.Raft
	*fakePeers
	logs     *hangingLog
	guarding *guard.Transport
	term     uint64 // term in which the node requested the vote of peer "b"
}

func startCandidate(t *testing.T, guarded bool) *testNode {
	t.Helper()
	peers := &fakePeers{consumer: make(chan raft.RPC), voteRequested: make(chan uint64, 1), vote: make(chan struct{})}
	config := raft.DefaultConfig()
	config.LocalID, config.Logger = "a", hclog.NewNullLogger()
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = heartbeat, heartbeat, heartbeat
	logs := &hangingLog{InmemStore: raft.NewInmemStore()}
	var transport raft.Transport = peers
	var guarding *guard.Transport
	if guarded {
		began := time.Now()
		guarding = guard.NewTransport(peers, guard.NewDisk(), diskLimit, guard.NewLedger(func() time.Duration { return time.Since(began) }), nil)
		transport = guarding
	}
	var servers []raft.Server
	for _, id := range []string{"a", "b", "c"} {
		servers = append(servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	stable, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	if err := raft.BootstrapCluster(config, logs, stable, snapshots, transport, raft.Configuration{Servers: servers}); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(config, noopFSM{}, logs, stable, snapshots, transport)
	if err != nil {
		t.Fatal(err)
	}
	if guarded {
		guarding.Serve(r)
	}
	term := <-peers.voteRequested
	synctest.Wait() // Wait until the candidate is waiting for votes.
	return &testNode{r, peers, logs, guarding, term}
}

func (l *testNode) stop(t *testing.T) {
	if err := l.Shutdown().Error(); err != nil {
		t.Error(err)
	}
}

// TestVoteFromEarlierTermElectsNoLeader delivers a candidate's deciding vote after a heartbeat from
// a later term's leader. Without the guard that term gets two leaders, because the heartbeat
// changes the term without waking the loop that counts votes.
func TestVoteFromEarlierTermElectsNoLeader(t *testing.T) {
	for name, guarded := range map[string]bool{"control: without the guard": false, "with the guard": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startCandidate(t, guarded)
				defer n.stop(t)
				n.sendHeartbeat(n.term + 1)
				synctest.Wait()
				close(n.vote)
				synctest.Wait()
				if two := n.State() == raft.Leader && n.CurrentTerm() == n.term+1; two == guarded {
					t.Errorf("asked for votes in term %d, it is a %s in term %d, which c leads", n.term, n.State(), n.CurrentTerm())
				}
			})
		})
	}
}

// TestOldLeaderWritesNoEntryInLaterTerm submits a write to a leader after a heartbeat from a later
// term's leader, c. Without the guard the entry is written in c's term, where c may write another
// entry at the same index. Nodes would then treat both entries as identical.
func TestOldLeaderWritesNoEntryInLaterTerm(t *testing.T) {
	for name, guarded := range map[string]bool{"control: without the guard": false, "with the guard": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startCandidate(t, guarded)
				defer n.stop(t)
				close(n.vote)
				synctest.Wait()
				n.sendHeartbeat(n.term + 1)
				synctest.Wait()
				write := n.Apply([]byte("x"), time.Second)
				synctest.Wait()
				var last raft.Log
				if err := n.logs.GetLog(n.LastIndex(), &last); err != nil {
					t.Fatal(err)
				}
				if forged := string(last.Data) == "x" && last.Term == n.term+1; forged == guarded {
					t.Errorf("the leader of term %d wrote %q under term %d", n.term, last.Data, last.Term)
				}
				if err := write.Error(); guarded && !errors.Is(err, raft.ErrNotLeader) {
					t.Errorf("the write: %v, want %v", err, raft.ErrNotLeader)
				}
			})
		})
	}
}

// TestHeartbeatsAreAnsweredWhileDiskHangs checks that a node whose main loop hangs in a write still
// responds to heartbeats, and reports a later term's leader as its successor.
func TestHeartbeatsAreAnsweredWhileDiskHangs(t *testing.T) {
	responded := func(response <-chan raft.RPCResponse) *raft.AppendEntriesResponse {
		select {
		case response := <-response:
			return response.Response.(*raft.AppendEntriesResponse)
		default:
			return nil
		}
	}
	synctest.Test(t, func(t *testing.T) {
		n := startCandidate(t, true)
		defer n.stop(t)
		close(n.vote)
		synctest.Wait()
		term := n.term
		release := n.logs.blockWrites()
		n.Apply([]byte("x"), time.Second)
		synctest.Wait()

		if _, _, ok := n.guarding.Successor(); ok {
			t.Error("Successor() reports a leader before any heartbeat of a later term")
		}
		late := n.sendHeartbeat(term + 1)
		synctest.Wait()
		if id, address, ok := n.guarding.Successor(); !ok || id != "c" || address != "c" {
			t.Errorf("the successor is %q at %q: %v, want c", id, address, ok)
		}
		select {
		case <-n.guarding.SuccessorChanged():
		default:
			t.Error("the new successor was not signaled")
		}
		if got := responded(late); got != nil {
			t.Errorf("got response %+v before Raft received the heartbeat", got)
		}
		if n.State() != raft.Leader || n.CurrentTerm() != term {
			t.Errorf("Raft became a %s in term %d while its main loop was blocked", n.State(), n.CurrentTerm())
		}
		<-time.After(diskLimit)
		synctest.Wait()
		if got := responded(late); got == nil || !got.Success || got.Term != term+1 {
			t.Errorf("after %s: response = %+v, want success in term %d", diskLimit, got, term+1)
		}
		old := n.sendHeartbeat(term - 1)
		synctest.Wait()
		if got := responded(old); got == nil || got.Success || got.Term != term {
			t.Errorf("response to the leader of an earlier term = %+v", got)
		}

		again := n.sendHeartbeat(term + 1)
		release()
		synctest.Wait()
		if got := responded(again); got == nil || !got.Success || got.Term != term+1 {
			t.Errorf("response = %+v, want success in term %d", got, term+1)
		}
		if _, _, ok := n.guarding.Successor(); ok || n.State() != raft.Follower || n.CurrentTerm() != term+1 {
			t.Errorf("state = %s, term = %d, Successor() ok = %v", n.State(), n.CurrentTerm(), ok)
		}
	})
}
