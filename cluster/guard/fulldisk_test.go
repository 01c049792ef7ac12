package guard_test

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// TestFollowerKeepsStateWhileDiskIsFull keeps a follower's disk full for a long time. A plain Raft
// leader backs up one entry per failed attempt, until it reaches the start of its log. The follower
// then installs a snapshot that is older than its state. With this package's workaround, the
// follower keeps its state and resumes from there.
func TestFollowerKeepsStateWhileDiskIsFull(t *testing.T) {
	for _, test := range []struct {
		name    string
		guarded bool
	}{{"control: without the guard", false}, {"with the guard", true}} {
		t.Run(test.name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { runFollowerFullDiskTest(t, test.guarded) }) })
	}
}

func runFollowerFullDiskTest(t *testing.T, guarded bool) {
	first, second := newMember("n1"), newMember("n2")
	connectMembers([]*member{first, second})
	full := &fullDiskLog{InmemStore: second.disk.InmemStore}
	second.logs, first.trailing = full, 1
	first.start(t, guarded, heartbeat)
	second.start(t, false, heartbeat)
	defer stopMembers(t, []*member{first, second})
	mustSucceed(t, first.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}}).Error())
	if waitForLeader(t, []*member{first}, 10*time.Second) == nil {
		t.Fatal("no leader")
	}
	mustSucceed(t, first.AddNonvoter("n2", "n2", 0, 0).Error())
	write := func(n int) {
		for range n {
			mustSucceed(t, first.Apply([]byte("x"), time.Second).Error())
		}
	}
	write(5)
	<-time.After(time.Second) // Let the follower catch up, so that it needs no snapshot.
	mustSucceed(t, first.Snapshot().Error())
	write(5)
	<-time.After(time.Second)
	before := second.AppliedIndex()
	if before != first.AppliedIndex() {
		t.Fatalf("the follower has applied %d entries of %d", before, first.AppliedIndex())
	}
	full.writes.Store(math.MaxInt64)
	write(1)
	back := false
	for began := time.Now(); !back && time.Since(began) < 1000*time.Second; {
		<-time.After(10 * time.Millisecond)
		back = second.AppliedIndex() < before
	}
	if back == guarded {
		t.Errorf("the follower's state went backwards: %v", back)
	}
	full.writes.Store(0)
	if !guarded {
		return
	}
	<-time.After(time.Minute)
	if second.AppliedIndex() != first.AppliedIndex() {
		t.Errorf("after the disk recovered, the follower has applied %d entries of %d", second.AppliedIndex(), first.AppliedIndex())
	}
}
