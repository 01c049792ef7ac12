package guard_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// TestCommitIndexIsCappedAtRequestEnd sends an AppendEntries request that ends at entry 3 but has
// commit index 4. The follower has its own entry 4, which was never committed. Raft builds such a
// request if an entry commits after it reads the last index and before it reads the commit index.
func TestCommitIndexIsCappedAtRequestEnd(t *testing.T) {
	for name, test := range map[string]struct {
		guarded bool
		applied uint64
	}{"control: without the guard": {false, 4}, "with the guard": {true, 3}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				leader, follower := newMember("n1"), newMember("n2")
				connectMembers([]*member{leader, follower})
				servers := raft.Configuration{Servers: []raft.Server{
					{Suffrage: raft.Voter, ID: "n1", Address: "n1"}, {Suffrage: raft.Nonvoter, ID: "n2", Address: "n2"},
				}}
				mustSucceed(t, follower.disk.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(servers)}))
				for index := uint64(2); index <= 4; index++ {
					mustSucceed(t, follower.disk.StoreLog(&raft.Log{Index: index, Term: 1, Type: raft.LogNoop}))
				}
				follower.start(t, false, heartbeat)
				defer stopMembers(t, []*member{follower})

				var transport raft.Transport = leader.wire
				if test.guarded {
					guarded := guard.NewTransport(leader.wire, guard.NewDisk(), diskLimit, guard.NewLedger(func() time.Duration { return 0 }), nil)
					defer guarded.Close()
					transport = guarded
				}
				mustSucceed(t, transport.AppendEntries("n2", "n2", &raft.AppendEntriesRequest{
					RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n1"), Addr: []byte("n1")},
					Term:      2, PrevLogEntry: 3, PrevLogTerm: 1, LeaderCommitIndex: 4,
				}, &raft.AppendEntriesResponse{}))
				if got := follower.AppliedIndex(); got != test.applied {
					t.Errorf("the follower has applied %d entries, want %d", got, test.applied)
				}
			})
		})
	}
}
