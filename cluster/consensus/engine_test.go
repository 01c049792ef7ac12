package consensus

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/fsm"
)

// tcpStreamLayer is a Raft stream layer without TLS, on a port that stays the same across restarts.
type tcpStreamLayer struct {
	net.Listener
	mu    sync.Mutex
	conns []net.Conn
}

func (l *tcpStreamLayer) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.mu.Lock()
		l.conns = append(l.conns, conn)
		l.mu.Unlock()
	}
	return conn, err
}

func (l *tcpStreamLayer) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.conns {
		_ = conn.Close()
	}
	return l.Listener.Close()
}

func (l *tcpStreamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", string(address), timeout)
}

func freeAddress(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	return listener.Addr().String()
}

// openEngine starts an engine with short timeouts, and calls BeginTerm whenever it becomes leader.
func openEngine(t *testing.T, id, dir, at string, bootstrap *raft.Configuration) *Engine {
	t.Helper()
	timing := DefaultTiming()
	timing.Heartbeat, timing.Commit = 100*time.Millisecond, 10*time.Millisecond
	return openEngineWithTiming(t, id, dir, at, bootstrap, timing)
}

func openEngineWithTiming(t *testing.T, id, dir, at string, bootstrap *raft.Configuration, timing Timing) *Engine {
	t.Helper()
	e, err := Open(Config{
		Dir: dir, ID: raft.ServerID(id), Machine: fsm.New(), Timing: timing,
		Clock: lease.Boottime, Logger: slog.New(slog.DiscardHandler),
		Streams: func() raft.StreamLayer {
			listener, err := net.Listen("tcp", at)
			if err != nil {
				t.Error(err)
			}
			return &tcpStreamLayer{Listener: listener}
		},
	}, bootstrap)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case leads := <-e.Terms():
				for leads && !errors.Is(e.BeginTerm(e.ctx), ErrNotLeader) && !e.Leading() && e.ctx.Err() == nil {
				}
			case <-e.ctx.Done():
				return
			}
		}
	}()
	t.Cleanup(func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
		<-ended
	})
	return e
}

func waitFor(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !condition(); <-time.After(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

func encodeCreateShareType(t *testing.T, name string) []byte {
	t.Helper()
	data := fsm.Encode(fsm.Meta{At: 1, Actor: "user/test"}, &fsm.CreateType{Type: cairn.ShareType{Name: name, Format: cairn.FormatFiles}})
	return data
}

func mustCreateShareType(t *testing.T, e *Engine, name string) {
	t.Helper()
	waitFor(t, "apply "+name, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		result, err := e.Apply(ctx, encodeCreateShareType(t, name))
		return err == nil && (result.Err == nil || errors.Is(result.Err, cairn.ErrExists))
	})
}

func singleVoterConfig(id, at string) *raft.Configuration {
	return &raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(id), Address: raft.ServerAddress(at)}}}
}

// TestRaftRestartPreservesState restarts Raft within the process, as the engine does to repair a
// stuck leadership transfer. The state must never go backwards while Raft replays its log.
func TestRaftRestartPreservesState(t *testing.T) {
	at := freeAddress(t)
	e := openEngine(t, "n1", t.TempDir(), at, singleVoterConfig("n1", at))
	for i := range 50 {
		mustCreateShareType(t, e, fmt.Sprintf("t%d", i))
	}
	newest, stop := e.machine.View().Index(), make(chan struct{})
	watched := make(chan bool, 1)
	go func() {
		back := false
		for {
			select {
			case <-stop:
				watched <- back
				return
			default:
				back = back || e.machine.View().Index() < newest
			}
		}
	}()
	before := e.instance.Load()
	e.restarts <- "test"
	waitFor(t, "a new instance leads", func() bool { return e.instance.Load() != before && e.Leading() })
	mustCreateShareType(t, e, "after")
	close(stop)
	if <-watched {
		t.Error("the state went backwards")
	}
	if _, err := e.ReadIndex(t.Context()); err != nil {
		t.Error(err)
	}
	for _, name := range []string{"t0", "t49", "after"} {
		if e.machine.View().Type(name) == nil {
			t.Errorf("%s is missing after the restart", name)
		}
	}
}

// TestRestartCompletesSnapshotInstall restarts Raft in place after the leader's snapshot was stored
// but before it was restored. The entries that the snapshot covers are not in the log.
func TestRestartCompletesSnapshotInstall(t *testing.T) {
	at := freeAddress(t)
	e := openEngine(t, "n1", t.TempDir(), at, singleVoterConfig("n1", at))
	mustCreateShareType(t, e, "before")
	_, term := e.LastLog()
	index := e.Applied() + 10
	leaders := fsm.New()
	leaders.Apply(index, encodeCreateShareType(t, "installed"))
	sink, err := e.stores.snapshots.Create(raft.SnapshotVersionMax, index, term, *singleVoterConfig("n1", at), 1, e.instance.Load().transport)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := leaders.Snapshot().WriteTo(sink); err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); err != nil {
		t.Fatal(err)
	}
	before := e.instance.Load()
	e.restarts <- "test"
	waitFor(t, "a new instance", func() bool { return e.instance.Load() != before })
	mustCreateShareType(t, e, "after")
	for _, name := range []string{"installed", "after"} {
		if e.machine.View().Type(name) == nil {
			t.Errorf("%s is not in the state", name)
		}
	}
}

// TestCommandCountTriggersSnapshot checks that one entry with many commands triggers a snapshot,
// because a restart would replay all of them.
func TestCommandCountTriggersSnapshot(t *testing.T) {
	at, timing := freeAddress(t), DefaultTiming()
	timing.SnapshotCheck, timing.SnapshotEvery = 10*time.Millisecond, maxBundled
	e := openEngineWithTiming(t, "n1", t.TempDir(), at, singleVoterConfig("n1", at), timing)
	waitFor(t, "it leads", e.Leading)
	var commands [][]byte
	for i := range maxBundled {
		commands = append(commands, encodeCreateShareType(t, fmt.Sprintf("t%d", i)))
	}
	if _, err := e.proposeEntry(commands, time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "a snapshot", func() bool {
		snapshots, err := e.stores.snapshots.List()
		return err == nil && len(snapshots) > 0
	})
	if n := e.machine.commandsSinceSnapshot(); n != 0 {
		t.Errorf("%d commands since the last snapshot", n)
	}
}

// TestConflictingLogIsRepaired gives a node a log that conflicts with the leader's snapshot
// (hashicorp/raft issue 697). The engine must detect this and catch up by itself.
func TestConflictingLogIsRepaired(t *testing.T) {
	firstAt, secondAt := freeAddress(t), freeAddress(t)
	first := openEngine(t, "n1", t.TempDir(), firstAt, singleVoterConfig("n1", firstAt))
	for i := range 20 {
		mustCreateShareType(t, first, fmt.Sprintf("t%d", i))
	}
	// Make the leader discard all entries before its snapshot.
	settings := first.Raft().ReloadableConfig()
	settings.TrailingLogs = 0
	if err := first.Raft().ReloadConfig(settings); err != nil {
		t.Fatal(err)
	}
	if err := first.Raft().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	snapshots, err := first.stores.snapshots.List()
	if err != nil || len(snapshots) == 0 {
		t.Fatal(err)
	}
	dir := t.TempDir()
	writeConflictingLog(t, filepath.Join(dir, "log.db"), snapshots[0].Index, snapshots[0].Term+7)
	second := openEngine(t, "n2", dir, secondAt, nil)
	before := second.instance.Load()
	if err := first.Raft().AddNonvoter("n2", raft.ServerAddress(secondAt), 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
	mustCreateShareType(t, first, "after")
	waitFor(t, "the second node has caught up", func() bool { return second.machine.View().Type("after") != nil })
	if second.instance.Load() == before {
		t.Error("the node caught up without a restart: the test no longer reproduces the fault")
	}
	if second.machine.View().Digest() != first.machine.View().Digest() {
		t.Error("the states differ")
	}
}

// writeConflictingLog writes entries 1 to last, and gives the last entry the conflicting term.
func writeConflictingLog(t *testing.T, path string, last, term uint64) {
	t.Helper()
	store, err := raftboltdb.NewBoltStore(path)
	if err != nil {
		t.Fatal(err)
	}
	var logs []*raft.Log
	for index := uint64(1); index <= last; index++ {
		logs = append(logs, &raft.Log{Index: index, Term: 1, Type: raft.LogNoop})
	}
	logs[len(logs)-1].Term = term
	if err := store.StoreLogs(logs); err != nil {
		t.Fatal(err)
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
}

// TestAbandonedBarrierDoesNotBlockReads checks that a barrier whose caller gave up does not block
// readers until the next command.
func TestAbandonedBarrierDoesNotBlockReads(t *testing.T) {
	at := freeAddress(t)
	e := openEngine(t, "n1", t.TempDir(), at, singleVoterConfig("n1", at))
	mustCreateShareType(t, e, "x")
	waitFor(t, "the term has begun", e.Leading)
	ctx, cancel := context.WithCancel(t.Context())
	go cancel()
	_ = e.commitBarrier(ctx)
	read, done := context.WithTimeout(t.Context(), 5*time.Second)
	defer done()
	if _, err := e.ReadIndex(read); err != nil {
		t.Error(err)
	}
}

// TestTranslateRaftError checks that each Raft error maps to an error that tells whether the
// command may have taken effect.
func TestTranslateRaftError(t *testing.T) {
	for _, test := range []struct {
		from error
		want error
	}{
		{raft.ErrNotLeader, ErrNotLeader},
		{raft.ErrEnqueueTimeout, cairn.ErrUnavailable},
		{raft.ErrLeadershipTransferInProgress, cairn.ErrUnavailable},
		{raft.ErrLeadershipLost, cairn.ErrUnknownOutcome},
		{raft.ErrRaftShutdown, cairn.ErrUnknownOutcome},
		{errors.New("disk"), cairn.ErrUnknownOutcome},
	} {
		if got := translateRaftError(test.from); !errors.Is(got, test.want) {
			t.Errorf("%v: got %v, want %v", test.from, got, test.want)
		}
	}
}

func TestDirectoryIsLocked(t *testing.T) {
	at, dir := freeAddress(t), t.TempDir()
	openEngine(t, "n1", dir, at, singleVoterConfig("n1", at))
	_, err := openStores(&Config{Dir: dir, Logger: slog.New(slog.DiscardHandler)}, t.Context().Done())
	if !errors.Is(err, cairn.ErrInUse) {
		t.Errorf("got %v, want %v", err, cairn.ErrInUse)
	}
}

// TestTermAndVoteWritesNeedNoDiskSpace checks that writing terms and votes allocates no space,
// because Raft panics if such a write fails on a full disk. It also checks that a partial snapshot
// left by a crash is deleted.
func TestTermAndVoteWritesNeedNoDiskSpace(t *testing.T) {
	dir := t.TempDir()
	half := filepath.Join(dir, "snapshots", "1-2-3.tmp")
	if err := os.MkdirAll(half, 0o700); err != nil {
		t.Fatal(err)
	}
	s, err := openStores(&Config{Dir: dir, Logger: slog.New(slog.DiscardHandler)}, t.Context().Done())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(half); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("an incomplete snapshot was not deleted: %v", err)
	}
	allocated := func() int64 {
		var stat syscall.Stat_t
		if err := syscall.Stat(filepath.Join(dir, voteFile), &stat); err != nil {
			t.Fatal(err)
		}
		return stat.Blocks
	}
	before := allocated()
	for term := range uint64(200) {
		if err := errors.Join(
			s.vote.SetUint64([]byte("CurrentTerm"), term+1), s.vote.SetUint64([]byte("LastVoteTerm"), term+1),
			s.vote.Set([]byte("LastVoteCand"), []byte("01a1fd5a-4bfc-7cdf-9fe5-a5c2d6624352@a-rather-long-name.storage.example.org:7400")),
		); err != nil {
			t.Fatal(err)
		}
	}
	if after := allocated(); after > before {
		t.Errorf("grew from %d to %d blocks", before, after)
	}
	if err := s.close(); err != nil {
		t.Error(err)
	}
}
