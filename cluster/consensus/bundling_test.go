package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// engines holds the members of one test cluster.
type engines []*Engine

// startVoters starts a cluster of n voters.
func startVoters(t *testing.T, n int) engines {
	t.Helper()
	bootstrap := &raft.Configuration{}
	for i := range n {
		bootstrap.Servers = append(bootstrap.Servers, raft.Server{ID: raft.ServerID(fmt.Sprintf("n%d", i+1)), Address: raft.ServerAddress(freeAddress(t))})
	}
	var all engines
	for _, s := range bootstrap.Servers {
		all = append(all, openEngine(t, string(s.ID), t.TempDir(), string(s.Address), bootstrap))
	}
	return all
}

// waitForLeader returns the leader once one is ready.
func (all engines) waitForLeader(t *testing.T) (leader *Engine) {
	t.Helper()
	waitFor(t, "a leader", func() bool {
		for _, e := range all {
			if e.Leading() {
				leader = e
			}
		}
		return leader != nil
	})
	return leader
}

// applyWithRetry retries a command until a leader decides it. The idempotency token ensures that it
// is applied once.
func (all engines) applyWithRetry(ctx context.Context, token string, c fsm.Command) (fsm.Result, error) {
	data := fsm.Encode(fsm.Meta{At: 1, Actor: "user/test", Token: token}, c)
	for {
		for _, e := range all {
			if result, err := e.Apply(ctx, data); err == nil {
				return result, nil
			}
		}
		select {
		case <-ctx.Done():
			return fsm.Result{}, ctx.Err()
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// countMismatchedResults sends mixed commands from many concurrent clients and returns how many
// commands got a result that was not their own.
func (all engines) countMismatchedResults(t *testing.T) int64 {
	t.Helper()
	const clients, each = 64, 12
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if _, err := all.applyWithRetry(ctx, "first", newCreateTypeCommand("taken")); err != nil {
		t.Fatal(err)
	}
	var mismatches atomic.Int64
	var group sync.WaitGroup
	for client := range clients {
		group.Go(func() {
			for n := range each {
				name := fmt.Sprintf("t-%d-%d", client, n)
				var c fsm.Command = newCreateTypeCommand(name)
				var want error
				switch (client + n) % 3 {
				case 1:
					other := newCreateTypeCommand("taken")
					other.Type.Format = cairn.FormatBlock
					c, want = other, cairn.ErrExists
				case 2:
					c, want = &fsm.DeleteType{Name: name}, cairn.ErrNotFound
				}
				result, err := all.applyWithRetry(ctx, name, c)
				switch {
				case err != nil:
					t.Errorf("%s: %v", name, err)
				case want == nil && (result.Err != nil || result.ID != name), want != nil && !errors.Is(result.Err, want):
					mismatches.Add(1)
				}
			}
		})
	}
	group.Wait()
	return mismatches.Load()
}

func newCreateTypeCommand(name string) *fsm.CreateType {
	return &fsm.CreateType{Type: cairn.ShareType{Name: name, Format: cairn.FormatFiles}}
}

// TestBatchedCommandsReturnOwnResults checks that each caller gets its own result when commands
// share an entry. All members must reach the same state, including one that joins later.
func TestBatchedCommandsReturnOwnResults(t *testing.T) {
	all := startVoters(t, 3)
	var entries, commands atomic.Int64
	for _, e := range all {
		propose := e.queue.propose
		e.queue.propose = func(batch [][]byte, deadline time.Time) ([]fsm.Result, error) {
			entries.Add(1)
			commands.Add(int64(len(batch)))
			return propose(batch, deadline)
		}
	}
	all.waitForLeader(t)
	if n := all.countMismatchedResults(t); n != 0 {
		t.Errorf("%d callers got another caller's result", n)
	}
	if entries.Load() == commands.Load() {
		t.Errorf("%d entries for %d commands: nothing was bundled", entries.Load(), commands.Load())
	}
	at := freeAddress(t)
	late := openEngine(t, "late", t.TempDir(), at, nil)
	waitFor(t, "the late member joins", func() bool {
		return all.waitForLeader(t).Raft().AddNonvoter("late", raft.ServerAddress(at), 0, 5*time.Second).Error() == nil
	})
	if result, err := all.applyWithRetry(t.Context(), "last", newCreateTypeCommand("last")); err != nil || result.Err != nil {
		t.Fatal(result.Err, err)
	}
	members := append(engines{late}, all...)
	waitFor(t, "all members have the same state", func() bool {
		want := all[0].machine.View()
		for _, e := range members {
			if v := e.machine.View(); v.Type("last") == nil || v.Index() != want.Index() || v.Digest() != want.Digest() {
				return false
			}
		}
		return true
	})
}

// TestSwappedBatchResultsAreDetected is the control for TestBatchedCommandsReturnOwnResults. It
// swaps results on purpose and expects countMismatchedResults to notice.
func TestSwappedBatchResultsAreDetected(t *testing.T) {
	all := startVoters(t, 1)
	propose := all[0].queue.propose
	all[0].queue.propose = func(batch [][]byte, deadline time.Time) ([]fsm.Result, error) {
		results, err := propose(batch, deadline)
		if last := len(results) - 1; last > 0 {
			results[0], results[last] = results[last], results[0]
		}
		return results, err
	}
	all.waitForLeader(t)
	if all.countMismatchedResults(t) == 0 {
		t.Error("swapped results of bundled commands were not detected")
	}
}

// TestRaftShutdownUnblocksCallers stops Raft while entries are committed but not yet applied, whose
// futures Raft never resolves. Their callers must still return, and the entries must free their
// queue slots.
func TestRaftShutdownUnblocksCallers(t *testing.T) {
	e := startVoters(t, 1)[0]
	applying, release := make(chan struct{}), make(chan struct{})
	var armed atomic.Bool
	e.machine.Subscribe(func([]fsm.Change) {
		if armed.CompareAndSwap(true, false) {
			close(applying)
			<-release
		}
	})
	for round := range 6 {
		waitFor(t, "it leads", e.Leading)
		mustCreateShareType(t, e, fmt.Sprintf("before-%d", round))
		old := e.instance.Load()
		answers := make(chan error, maxInFlight)
		propose := func(name string) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			_, err := e.Apply(ctx, encodeCreateShareType(t, name))
			if ctx.Err() != nil {
				err = ctx.Err()
			}
			answers <- err
		}
		applying, release = make(chan struct{}), make(chan struct{})
		armed.Store(true)
		go propose(fmt.Sprintf("first-%d", round))
		<-applying
		committed := old.CommitIndex()
		go propose(fmt.Sprintf("second-%d", round))
		waitFor(t, "the second entry is committed but not applied", func() bool { return old.CommitIndex() > committed })
		e.restarts <- "test"
		waitFor(t, "Raft is being stopped", func() bool { return old.State() == raft.Shutdown })
		close(release)
		for range maxInFlight {
			if err := <-answers; errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("round %d: a caller waited until its deadline", round)
			}
		}
		waitFor(t, "a new instance", func() bool { return e.instance.Load() != old })
	}
}

// TestResultsStayAccurateAcrossRaftRestart restarts Raft in place while commands are queued and in
// flight. Every caller must get a truthful result: acknowledged commands are in the state, and
// commands reported as not done are absent.
func TestResultsStayAccurateAcrossRaftRestart(t *testing.T) {
	e := startVoters(t, 1)[0]
	waitFor(t, "it leads", e.Leading)
	const clients = 32
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var mu sync.Mutex
	done, undone, unknown := []string{}, []string{}, 0
	var group sync.WaitGroup
	for client := range clients {
		group.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				name := fmt.Sprintf("t-%d-%d", client, n)
				call, cancel := context.WithTimeout(context.Background(), time.Minute)
				result, err := e.Apply(call, encodeCreateShareType(t, name))
				cancel()
				mu.Lock()
				switch {
				case err == nil && result.Err == nil:
					done = append(done, name)
				case errors.Is(err, ErrNotLeader), errors.Is(err, cairn.ErrUnavailable):
					undone = append(undone, name)
				case errors.Is(err, cairn.ErrUnknownOutcome):
					unknown++
				default:
					t.Errorf("%s: %v, %v", name, result.Err, err)
				}
				mu.Unlock()
				if err != nil {
					select {
					case <-ctx.Done():
					case <-time.After(time.Millisecond):
					}
				}
			}
		})
	}
	for range 3 {
		before := e.instance.Load()
		e.restarts <- "test"
		waitFor(t, "a new instance leads", func() bool { return e.instance.Load() != before && e.Leading() })
		mu.Lock()
		was := len(done)
		mu.Unlock()
		waitFor(t, "commands are done again", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return len(done) > was
		})
	}
	stop()
	group.Wait()
	if _, err := e.ReadIndex(t.Context()); err != nil {
		t.Fatal(err)
	}
	v := e.machine.View()
	for _, name := range done {
		if v.Type(name) == nil {
			t.Errorf("%s was acknowledged but is missing", name)
		}
	}
	for _, name := range undone {
		if v.Type(name) != nil {
			t.Errorf("%s was reported as not applied but exists", name)
		}
	}
	t.Logf("%d done, %d not done, %d unknown", len(done), len(undone), unknown)
}
