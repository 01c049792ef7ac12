package guard_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// TestFollowerCatchesUpDespiteLogGap gives a follower a gap between its snapshot and its log. With
// plain Raft, the follower rejects all entries and receives the snapshot forever. With the
// Contiguous wrapper, it catches up.
func TestFollowerCatchesUpDespiteLogGap(t *testing.T) {
	for _, test := range []struct {
		name string
		pair func(*pair)
	}{
		// The follower installed a snapshot at entry 20 when its log ended at 8, and has stored two
		// entries since. The new leader's log matches up to 20. The follower has no entries from 9
		// to 20.
		{"its log has a gap", func(p *pair) {
			p.seedLeader(p.newEntries(7, 20, 1), guard.Point{Index: 7, Term: 1})
			p.seedFollower(p.newEntries(6, 8, 1))
			p.storeSnapshot(p.second, guard.Point{Index: 20, Term: 1})
			p.seedFollower(p.newEntries(21, 22, 2))
		}},
		// The follower has many uncommitted entries. After installing the leader's snapshot, it
		// keeps only the last three, and so deletes the entry at the snapshot's index.
		{"its log begins after it", func(p *pair) {
			p.second.trailing = 3
			p.seedLeader(nil, guard.Point{Index: 5, Term: 2})
			p.seedFollower(p.newEntries(1, 9, 1))
		}},
	} {
		for _, guarded := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, guarded: %v", test.name, guarded), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					p := newLeaderFollowerPair(t, guarded)
					test.pair(p)
					p.expectCatchUpOnlyIfGuarded()
				})
			})
		}
	}
}

// pair is a two-node test cluster: a leader that runs plain Raft, and one follower.
type pair struct {
	*testing.T
	guarded       bool
	servers       raft.Configuration
	first, second *member
	installs      *guard.Installs // the follower's snapshot store
}

func newLeaderFollowerPair(t *testing.T, guarded bool) *pair {
	p := &pair{T: t, guarded: guarded, first: newMember("n1"), second: newMember("n2")}
	connectMembers([]*member{p.first, p.second})
	p.servers.Servers = []raft.Server{{Suffrage: raft.Voter, ID: "n1", Address: "n1"}, {Suffrage: raft.Nonvoter, ID: "n2", Address: "n2"}}
	mustSucceed(t, p.first.stable.SetUint64([]byte("CurrentTerm"), 2))
	var err error
	p.installs, err = guard.NewInstalls(p.second.snaps)
	mustSucceed(t, err)
	p.second.snaps, p.second.logs = p.installs, p.second.disk
	if guarded {
		p.second.logs = &guard.Contiguous{LogStore: p.second.disk, Snapshots: p.installs}
	}
	return p
}

func (p *pair) newEntries(from, to, term uint64) (logs []*raft.Log) {
	for index := from; index <= to; index++ {
		entry := &raft.Log{Index: index, Term: term, Type: raft.LogNoop}
		if index == 1 {
			entry.Type, entry.Data = raft.LogConfiguration, raft.EncodeConfiguration(p.servers)
		}
		logs = append(logs, entry)
	}
	return logs
}

func (p *pair) storeSnapshot(m *member, at guard.Point) {
	sink, err := m.snaps.Create(1, at.Index, at.Term, p.servers, 1, m.wire)
	mustSucceed(p.T, err)
	mustSucceed(p.T, sink.Close())
}

func (p *pair) seedLeader(logs []*raft.Log, snapshot guard.Point) {
	mustSucceed(p.T, p.first.disk.StoreLogs(logs))
	p.storeSnapshot(p.first, snapshot)
}

func (p *pair) seedFollower(logs []*raft.Log) { mustSucceed(p.T, p.second.logs.StoreLogs(logs)) }

func (p *pair) expectCatchUpOnlyIfGuarded() {
	p.first.start(p.T, false, heartbeat)
	p.second.start(p.T, false, heartbeat)
	defer stopMembers(p.T, []*member{p.first, p.second})
	if p.guarded {
		<-time.After(10 * time.Second)
	} else {
		for range 10 {
			// Wait for three more snapshot installs. Sleeping would not work, because the install
			// loop lets no virtual time pass.
			<-p.installs.Loops()
		}
	}
	if followed := p.second.AppliedIndex() == p.first.AppliedIndex(); followed != p.guarded {
		p.Errorf("the follower has applied %d entries of %d", p.second.AppliedIndex(), p.first.AppliedIndex())
	}
}

// TestSnapshotStandsInForPreviousEntry checks that GetLog synthesizes the snapshot's entry only if
// the log starts directly after it.
func TestSnapshotStandsInForPreviousEntry(t *testing.T) {
	for _, test := range []struct {
		name      string
		snapshot  uint64
		log       []uint64 // indexes of the stored entries
		requested uint64
		known     bool
	}{
		{"the log continues from the snapshot", 20, []uint64{21, 22}, 20, true},
		{"an entry before the snapshot", 20, []uint64{21, 22}, 19, false},
		{"the log ends before the snapshot", 20, []uint64{18, 19}, 20, false},
		{"the log continues from an older snapshot", 22, []uint64{21, 22}, 20, false},
		{"no log", 20, nil, 20, false},
		{"index 1", 1, []uint64{2}, 1, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			store := raft.NewInmemSnapshotStore()
			sink, err := store.Create(1, test.snapshot, 7, raft.Configuration{}, 1, nil)
			mustSucceed(t, err)
			mustSucceed(t, sink.Close())
			installs, err := guard.NewInstalls(store)
			mustSucceed(t, err)
			logs := &guard.Contiguous{LogStore: raft.NewInmemStore(), Snapshots: installs}
			for _, index := range test.log {
				mustSucceed(t, logs.StoreLog(&raft.Log{Index: index, Term: 8}))
			}
			var entry raft.Log
			switch err := logs.GetLog(test.requested, &entry); {
			case test.known && (err != nil || entry.Index != test.requested || entry.Term != 7):
				t.Errorf("entry %+v: %v", entry, err)
			case !test.known && err != raft.ErrLogNotFound:
				t.Errorf("entry %+v: %v", entry, err)
			}
		})
	}
}

// TestLogGapWithoutSnapshotIsRejected checks that an entry beyond a gap is rejected and nothing is
// deleted, unless a snapshot covers the gap.
func TestLogGapWithoutSnapshotIsRejected(t *testing.T) {
	installs, err := guard.NewInstalls(raft.NewInmemSnapshotStore())
	mustSucceed(t, err)
	logs := &guard.Contiguous{LogStore: raft.NewInmemStore(), Snapshots: installs}
	mustSucceed(t, logs.StoreLog(&raft.Log{Index: 8}))
	if err := logs.StoreLog(&raft.Log{Index: 10}); err == nil {
		t.Error("an entry was stored after a gap")
	}
	mustSucceed(t, logs.GetLog(8, new(raft.Log)))
}
