package guard_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// TestHungLeaderDiskTriggersElection hangs the leader's disk. Without the guard the leader keeps
// sending heartbeats, and no election happens for ten minutes. With the guard there is a new leader
// within five seconds, and the old one follows it once its disk recovers.
func TestHungLeaderDiskTriggersElection(t *testing.T) {
	for _, test := range []struct {
		name    string
		guarded bool
		wait    time.Duration
	}{{"control: without the guard", false, 10 * time.Minute}, {"with the guard", true, 5 * time.Second}} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				members := startCluster(t, 3, test.guarded, heartbeat)
				old := waitForLeader(t, members, 10*time.Second)
				if err := old.Barrier(time.Second).Error(); err != nil {
					t.Fatal(err)
				}
				<-time.After(time.Second) // Let replication stabilize and switch to pipelining where allowed.
				release := old.disk.blockWrites()
				write := old.Apply([]byte("x"), time.Second)
				began := time.Now()
				next := waitForLeader(t, members, test.wait, old)
				t.Logf("after %s: new leader: %v", time.Since(began), next != nil)
				if elected := next != nil; elected != test.guarded {
					t.Errorf("a new leader within %s: %v, want %v", test.wait, elected, test.guarded)
				}
				release()
				if err := write.Error(); test.guarded && err == nil {
					t.Error("the write of the hung leader was acknowledged")
				}
				if test.guarded {
					if err := next.Apply([]byte("y"), time.Second).Error(); err != nil {
						t.Error(err)
					}
					<-time.After(time.Second)
					if old.State() != raft.Follower || old.LastIndex() != next.LastIndex() {
						t.Errorf("the old leader is a %s at %d, want a follower at %d", old.State(), old.LastIndex(), next.LastIndex())
					}
				}
				stopMembers(t, members)
			})
		})
	}
}

// TestLeadershipProofIgnoresLateResponses delays heartbeat responses while the cluster elects a new
// leader and commits a write. VerifyLeader on the old leader then wrongly accepts the late
// responses. The Ledger must not, because it knows when the requests were sent.
func TestLeadershipProofIgnoresLateResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := startCluster(t, 3, true, heartbeat)
		old := waitForLeader(t, members, 10*time.Second)
		if err := old.Barrier(time.Second).Error(); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Second)
		var voters []raft.ServerID
		var successor *member
		for _, m := range members {
			voters = append(voters, m.id)
			if m != old {
				successor = m
				// The old leader must not receive the peers' requests.
				m.wire.setPartitioned(raft.ServerAddress(old.id), true)
			}
		}
		term := old.CurrentTerm()
		release := old.wire.delayResponses(func(raft.ServerID, *raft.AppendEntriesRequest) bool { return true })
		// Wait until the responses to one heartbeat and one append per peer are being delayed. The
		// old leader then sends nothing more, so it cannot learn of the new term.
		for seen := map[heldResponse]bool{}; len(seen) < 4; {
			seen[<-old.wire.late] = true
		}
		request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
		if err := old.wire.TimeoutNow(successor.id, raft.ServerAddress(successor.id), request, &raft.TimeoutNowResponse{}); err != nil {
			t.Fatal(err)
		}
		if next := waitForLeader(t, members, heartbeat, old); next == nil {
			t.Fatal("no successor")
		} else if err := next.Apply([]byte("newer"), time.Second).Error(); err != nil {
			t.Fatal(err)
		}

		start := old.ledger.Mark()
		verify := old.VerifyLeader()
		// Let Raft's main loop receive the VerifyLeader request.
		<-time.After(time.Microsecond)
		release()
		if err := verify.Error(); err != nil {
			t.Fatalf("VerifyLeader() = %v, want nil: the test no longer reproduces the fault", err)
		}
		if proof, ok := old.ledger.Proof(term, voters, old.id); ok && proof.Since(start) {
			t.Error("the ledger accepted a late response as proof of leadership")
		}
		stopMembers(t, members)
	})
}

// TestExtraHeartbeatsAreCoalesced requests many extra heartbeats while the responses to earlier
// ones are delayed. The delayed responses must not count as proof of leadership. Only one more
// heartbeat may be queued per peer, and it must be sent well before Raft's next regular heartbeat.
func TestExtraHeartbeatsAreCoalesced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := startCluster(t, 3, true, heartbeat)
		first := waitForLeader(t, members, 10*time.Second)
		<-time.After(time.Second)
		term := first.CurrentTerm()
		sendHeartbeats := func() {
			for _, m := range members {
				if m != first {
					first.transport.Heartbeat(raft.Server{ID: m.id, Address: raft.ServerAddress(m.id)}, first.id, term)
				}
			}
		}
		var sent atomic.Int32
		release := first.wire.delayResponses(func(_ raft.ServerID, r *raft.AppendEntriesRequest) bool {
			if r.LeaderCommitIndex > 0 {
				return false // Delay only heartbeats.
			}
			sent.Add(1)
			return true
		})
		sendHeartbeats()
		<-time.After(2 * heartbeat) // Wait until Raft's own heartbeats are in flight too.
		start := first.ledger.Mark()
		for range 100 {
			sendHeartbeats()
		}
		<-time.After(time.Microsecond)
		if sent := sent.Load(); sent != 4 {
			t.Errorf("%d heartbeats in flight to two unresponsive peers, want Raft's and one extra to each", sent)
		}
		began := time.Now()
		release()
		for proven := false; !proven; {
			heard := first.ledger.NextAck()
			proof, ok := first.ledger.Proof(term, []raft.ServerID{"n1", "n2", "n3"}, first.id)
			if proven = ok && proof.Since(start); !proven {
				<-heard
			}
		}
		if waited := time.Since(began); waited >= heartbeat/10 {
			t.Errorf("leadership was proven only after %v, by Raft's regular heartbeat", waited)
		}
		stopMembers(t, members)
		<-time.After(2 * time.Second) // Let the last message to a stopped peer time out.
	})
}

func TestLeadershipProofNeedsMajorityInTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		members := startCluster(t, 3, true, heartbeat)
		first := waitForLeader(t, members, 10*time.Second)
		start := first.ledger.Mark()
		if err := first.VerifyLeader().Error(); err != nil {
			t.Fatal(err)
		}
		<-time.After(heartbeat)
		voters := []raft.ServerID{"n1", "n2", "n3"}
		if proof, ok := first.ledger.Proof(first.CurrentTerm(), voters, first.id); !ok || !proof.Since(start) {
			t.Error("no proof for a leader that all peers acknowledge")
		}
		if _, ok := first.ledger.Proof(first.CurrentTerm()+1, voters, first.id); ok {
			t.Error("acknowledgements from one term proved leadership in another")
		}
		if _, ok := first.ledger.Proof(first.CurrentTerm(), append(voters, "n4", "n5", "n6"), first.id); ok {
			t.Error("three of six voters counted as a majority")
		}
		if _, ok := first.ledger.Proof(1, []raft.ServerID{first.id}, first.id); !ok {
			t.Error("no proof for a single voter, which needs no acknowledgement")
		}
		stopMembers(t, members)
	})
}

// TestHalfWrittenVoteIsNotReused crashes a voter between the two writes of a vote. The candidate
// that it voted for in an earlier term then requests a vote again, and must be denied because its
// log is behind.
func TestHalfWrittenVoteIsNotReused(t *testing.T) {
	for _, test := range []struct {
		name    string
		guarded bool
	}{{"control: without the guard", false}, {"with the guard", true}} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runHalfWrittenVoteTest(t, test.guarded) })
		})
	}
}

// crashingStore is a stable store that, once armed, fails to write a vote's candidate as if power
// were lost.
type crashingStore struct {
	raft.StableStore
	armed bool
}

func (s *crashingStore) Set(key, value []byte) error {
	if s.armed {
		return errors.New("power cut")
	}
	return s.StableStore.Set(key, value)
}

func runHalfWrittenVoteTest(t *testing.T, guarded bool) {
	disk := &crashingStore{StableStore: raft.NewInmemStore()}
	voter, requester := newMember("voter"), newMember("asker")
	voter.stable = disk
	if guarded {
		voter.stable = &guard.VoteStore{StableStore: disk}
	}
	connectMembers([]*member{voter, requester})
	var servers []raft.Server
	for _, id := range []string{"voter", "stale", "fresh"} {
		servers = append(servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	configuration := raft.EncodeConfiguration(raft.Configuration{Servers: servers})
	if err := voter.disk.StoreLogs([]*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: configuration}}); err != nil {
		t.Fatal(err)
	}
	requestVote := func(candidate string, term, index, logTerm uint64) bool {
		t.Helper()
		request := &raft.RequestVoteRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(candidate), Addr: []byte(candidate)},
			Term:      term, LastLogIndex: index, LastLogTerm: logTerm,
		}
		var response raft.RequestVoteResponse
		if err := requester.wire.RequestVote("voter", "voter", request, &response); err != nil {
			t.Fatal(err)
		}
		return response.Granted
	}
	restart := func() {
		if voter.Raft != nil {
			if err := voter.Shutdown().Error(); err != nil {
				t.Fatal(err)
			}
			<-time.After(time.Second)
		}
		if s, ok := voter.stable.(*guard.VoteStore); ok {
			// Simulate a crash with a new VoteStore, which loses the term buffered in memory.
			voter.stable = &guard.VoteStore{StableStore: s.StableStore}
		}
		_, voter.wire.InmemTransport = raft.NewInmemTransport("voter")
		connectMembers([]*member{voter, requester})
		voter.start(t, false, time.Hour) // The long timeout keeps the voter from starting an election.
	}
	restart()
	if !requestVote("stale", 2, 1, 1) {
		t.Fatal("a candidate with an equal log was refused")
	}
	if err := voter.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	if err := voter.disk.StoreLogs([]*raft.Log{{Index: 2, Term: 4, Type: raft.LogNoop}}); err != nil {
		t.Fatal(err)
	}
	restart()
	disk.armed = true
	if requestVote("fresh", 5, 2, 4) {
		t.Fatal("a vote was granted that could not be written")
	}
	disk.armed = false
	restart()
	if granted := requestVote("stale", 5, 1, 1); granted == guarded {
		t.Errorf("the stale candidate was granted the vote: %v", granted)
	}
	if guarded && !requestVote("fresh", 5, 2, 4) {
		t.Error("the candidate whose vote was lost in the crash is permanently rejected")
	}
	if err := voter.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
}

// TestSnapshotInstallLoopIsDetected gives a follower a log whose terms conflict with the leader's
// snapshot. Unguarded, the leader resends the snapshot forever. The guard detects this, and the
// follower catches up once its log is deleted.
func TestSnapshotInstallLoopIsDetected(t *testing.T) { synctest.Test(t, runSnapshotInstallLoopTest) }

func runSnapshotInstallLoopTest(t *testing.T) {
	const at = 5 // index of the snapshot and of the follower's last entry
	first, second := newMember("n1"), newMember("n2")
	connectMembers([]*member{first, second})
	installs, err := guard.NewInstalls(second.snaps)
	mustSucceed(t, err)
	second.snaps = installs
	servers := raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: "n1", Address: "n1"}, {Suffrage: raft.Nonvoter, ID: "n2", Address: "n2"},
	}}
	sink, err := first.snaps.Create(1, at, 2, servers, 1, first.wire)
	if err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); err != nil {
		t.Fatal(err)
	}
	if err := first.stable.SetUint64([]byte("CurrentTerm"), 2); err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= at; i++ {
		entry := &raft.Log{Index: i, Term: 1, Type: raft.LogNoop}
		if i == 1 {
			entry.Type, entry.Data = raft.LogConfiguration, raft.EncodeConfiguration(servers)
		}
		if err := second.disk.StoreLog(entry); err != nil {
			t.Fatal(err)
		}
	}
	first.start(t, false, heartbeat)
	second.start(t, false, heartbeat)
	loop := <-installs.Loops()
	if loop != (guard.Point{Index: at, Term: 2}) {
		t.Errorf("noticed %+v", loop)
	}
	for range 10 {
		// The install loop continues: each value on the channel means three more installs of the
		// snapshot.
		<-installs.Loops()
	}
	if second.AppliedIndex() > at {
		t.Fatal("the follower has caught up by itself: the test no longer shows the fault")
	}
	conflict, err := installs.Contradicts(loop, second.disk)
	if err != nil || !conflict {
		t.Fatalf("conflict: %v, %v", conflict, err)
	}
	if err := second.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	<-time.After(time.Second)
	if err := second.disk.DeleteRange(1, at); err != nil {
		t.Fatal(err)
	}
	_, second.wire.InmemTransport = raft.NewInmemTransport("n2")
	connectMembers([]*member{first, second})
	second.start(t, false, heartbeat)
	if err := first.Apply([]byte("x"), time.Second).Error(); err != nil {
		t.Fatal(err)
	}
	<-time.After(10 * time.Second)
	if second.AppliedIndex() != first.AppliedIndex() {
		t.Errorf("healed follower is at %d, leader at %d", second.AppliedIndex(), first.AppliedIndex())
	}
	stopMembers(t, []*member{first, second})
}

// TestStuckLeadershipTransferIsDetected interrupts a leadership transfer so that Raft never clears
// its transfer-in-progress flag. The fault depends on scheduling, so the test retries until it
// occurs. It needs virtual time: a pause of the process would depose the stuck leader.
func TestStuckLeadershipTransferIsDetected(t *testing.T) {
	defer func() {
		// The fault leaks a goroutine of Raft, which synctest reports after the test has finished.
		if r := recover(); r != nil && !strings.Contains(fmt.Sprint(r), "main bubble goroutine has exited") {
			panic(r)
		}
	}()
	synctest.Test(t, testStuckLeadershipTransfer)
}

func testStuckLeadershipTransfer(t *testing.T) {
	const timeout = 50 * time.Millisecond
	for range 40 {
		// Use this package's Transport, which disables pipelining as in production.
		members := startCluster(t, 3, true, timeout)
		stuck := provokeStuckLeaderTransfer(t, members)
		if stuck == nil {
			stopMembers(t, members)
			continue
		}
		transfer := &guard.Transfer{
			Probe:    func(context.Context) error { return stuck.Barrier(timeout).Error() },
			Limit:    2 * timeout,
			Interval: timeout / 4,
		}
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if !transfer.DetectStuck(ctx) {
			t.Error("a leader that rejects every write was not detected")
		}
		restartStuckMember(t, members, stuck, timeout)
		stopMembers(t, members)
		return
	}
	t.Fatal("no transfer got stuck: the test no longer reproduces the fault")
}

// provokeStuckLeaderTransfer returns a leader that permanently rejects writes, or nil if this
// attempt did not trigger the fault.
func provokeStuckLeaderTransfer(t *testing.T, members []*member) *member {
	t.Helper()
	old := waitForLeader(t, members, 10*time.Second)
	if old == nil {
		t.Fatal("no leader")
	}
	if err := old.Barrier(time.Second).Error(); err != nil {
		return nil
	}
	target := members[0]
	if target == old {
		target = members[1]
	}
	// Block replication to the target, so that it does not drain its one-slot queue. The first
	// leadership transfer fills that queue, and the second then blocks on it forever.
	release := old.wire.delayResponses(func(id raft.ServerID, request *raft.AppendEntriesRequest) bool {
		return id == target.id && len(request.Entries) > 0
	})
	write := old.Apply([]byte("x"), time.Second)
	<-old.wire.late
	transfer := func() error {
		return old.LeadershipTransferToServer(target.id, raft.ServerAddress(target.id)).Error()
	}
	for err := transfer(); err == nil || errors.Is(err, raft.ErrLeadershipTransferInProgress); err = transfer() {
		<-time.After(time.Millisecond)
	}
	synctest.Wait() // Raft reports the failure of a transfer before it accepts the next one.
	_ = old.LeadershipTransferToServer(target.id, raft.ServerAddress(target.id))
	for _, m := range members {
		old.wire.setPartitioned(raft.ServerAddress(m.id), true)
	}
	for old.State() == raft.Leader { // Wait until Raft's leader lease expires.
		<-time.After(time.Millisecond)
	}
	release()
	_ = write.Error()
	for _, m := range members {
		old.wire.setPartitioned(raft.ServerAddress(m.id), false)
	}
	for began := time.Now(); time.Since(began) < 5*time.Second; <-time.After(time.Millisecond) {
		current := waitForLeader(t, members, 5*time.Second)
		if current == nil {
			t.Fatal("no leader after the transfer")
		}
		if current != old {
			_ = current.LeadershipTransferToServer(old.id, raft.ServerAddress(old.id)).Error()
			continue
		}
		err := old.Barrier(time.Second).Error()
		if err == nil {
			return nil
		}
		if errors.Is(err, raft.ErrLeadershipTransferInProgress) && time.Since(began) > time.Second {
			return old
		}
	}
	return nil
}

// restartStuckMember restarts the stuck member on its stores, as the engine does, and expects it to
// lead and accept writes again.
func restartStuckMember(t *testing.T, members []*member, stuck *member, timeout time.Duration) {
	t.Helper()
	if err := stuck.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	_, stuck.wire.InmemTransport = raft.NewInmemTransportWithTimeout(raft.ServerAddress(stuck.id), time.Second)
	connectMembers(members)
	stuck.start(t, true, timeout)
	for began := time.Now(); time.Since(began) < 10*time.Second; <-time.After(time.Millisecond) {
		current := waitForLeader(t, members, 5*time.Second)
		if current == nil {
			continue
		}
		if current != stuck {
			_ = current.LeadershipTransferToServer(stuck.id, raft.ServerAddress(stuck.id)).Error()
			continue
		}
		if stuck.Barrier(time.Second).Error() == nil {
			return
		}
	}
	t.Error("the healed member does not lead and write again")
}
