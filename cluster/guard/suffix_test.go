package guard_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// fullDiskLog is a log store whose next writes fail with ENOSPC. Deletions still succeed.
type fullDiskLog struct {
	*raft.InmemStore
	writes atomic.Int64
}

func (r *fullDiskLog) StoreLogs(logs []*raft.Log) error {
	if r.writes.Load() > 0 {
		r.writes.Add(-1)
		return syscall.ENOSPC
	}
	return r.InmemStore.StoreLogs(logs)
}

// TestTruncatedLogIsRewrittenAfterFullDisk makes a former leader truncate its uncommitted entries
// and fail to write their replacement. Unguarded, it stops replicating even after the disk
// recovers, because Raft still assumes that the deleted entries exist. With the guard it catches
// up.
func TestTruncatedLogIsRewrittenAfterFullDisk(t *testing.T) {
	for _, test := range []struct {
		name    string
		guarded bool
	}{{"control: without the guard", false}, {"with the guard", true}} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runTruncationOnFullDiskTest(t, test.guarded) })
		})
	}
}

func runTruncationOnFullDiskTest(t *testing.T, guarded bool) {
	first, second := newMember("n1"), newMember("n2")
	connectMembers([]*member{first, second})
	servers := raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: "n1", Address: "n1"}, {Suffrage: raft.Nonvoter, ID: "n2", Address: "n2"},
	}}
	entry := func(index, term uint64) *raft.Log {
		if index == 1 {
			return &raft.Log{Index: 1, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(servers)}
		}
		return &raft.Log{Index: index, Term: term, Type: raft.LogNoop}
	}
	full := &fullDiskLog{InmemStore: second.disk.InmemStore}
	const common, own = 3, 6
	for i := uint64(1); i <= own; i++ {
		if i <= common {
			mustSucceed(t, first.disk.StoreLog(entry(i, 1)))
		}
		mustSucceed(t, full.StoreLog(entry(i, 1)))
	}
	mustSucceed(t, first.stable.SetUint64([]byte("CurrentTerm"), 2)) // The leader's next entry will have a later term.
	const failing = 2
	full.writes.Store(failing)
	var output bytes.Buffer
	second.logs = full
	if guarded {
		second.logs = &guard.Suffix{LogStore: full, Persistence: guard.Persistence{
			Stopped: make(chan struct{}), Logger: slog.New(slog.NewTextHandler(&output, nil)),
		}}
	}
	first.start(t, false, heartbeat)
	second.start(t, false, heartbeat)
	defer stopMembers(t, []*member{first, second})
	if waitForLeader(t, []*member{first}, 10*time.Second) == nil {
		t.Fatal("no leader")
	}
	<-time.After(10 * time.Minute)
	if full.writes.Load() == failing {
		t.Error("no write has failed")
	}
	// Check the follower's last entry too. With a plain Raft leader, the follower may apply entries
	// that conflict with the leader's; see TestCommitIndexIsCappedAtRequestEnd.
	var last raft.Log
	hasLast := full.GetLog(first.LastIndex(), &last) == nil && last.Term == first.CurrentTerm()
	if followed := hasLast && second.AppliedIndex() == first.AppliedIndex(); followed != guarded {
		t.Errorf("the follower has applied %d entries of %d; it has the last one: %t", second.AppliedIndex(), first.AppliedIndex(), hasLast)
	}
	if guarded && !strings.Contains(output.String(), syscall.ENOSPC.Error()) {
		t.Errorf("log output: %s", output.String())
	}
}

// TestOrdinaryAppendErrorsAreNotRetried checks that Suffix retries only the write that replaces
// truncated entries. It must return the errors of all other appends to Raft, also after such a
// replacement.
func TestOrdinaryAppendErrorsAreNotRetried(t *testing.T) {
	full := &fullDiskLog{InmemStore: raft.NewInmemStore()}
	log := &guard.Suffix{LogStore: full, Persistence: guard.Persistence{Stopped: make(chan struct{}), Logger: slog.New(slog.DiscardHandler)}}
	mustSucceed(t, log.StoreLogs([]*raft.Log{{Index: 1}, {Index: 2}, {Index: 3}}))
	mustSucceed(t, log.DeleteRange(1, 1)) // Simulate compaction after a snapshot.
	for range 2 {
		full.writes.Store(1)
		if err := log.StoreLog(&raft.Log{Index: 4}); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("write on a full disk: %v", err)
		}
		mustSucceed(t, log.DeleteRange(3, 3))
		mustSucceed(t, log.StoreLog(&raft.Log{Index: 3}))
	}
}
