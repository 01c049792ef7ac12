package consensus

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// fakeLog backs a proposalQueue with a log in which each entry blocks until the test decides its
// outcome. A command's result has the command's text as its ID.
type fakeLog struct {
	*proposalQueue
	t       *testing.T
	entries chan *pendingEntry
}

type pendingEntry struct {
	commands []string
	decided  chan error
}

func newFakeLog(t *testing.T, entries, commands int) *fakeLog {
	p := &fakeLog{t: t, entries: make(chan *pendingEntry, 1000)}
	p.proposalQueue = newProposalQueue(p.proposeEntry, func() (int, int) { return entries, commands }, func() {})
	return p
}

func (p *fakeLog) proposeEntry(commands [][]byte, _ time.Time) ([]fsm.Result, error) {
	e := &pendingEntry{decided: make(chan error)}
	results := make([]fsm.Result, len(commands))
	for i, c := range commands {
		e.commands = append(e.commands, string(c))
		results[i].ID = string(c)
	}
	p.entries <- e
	return results, <-e.decided
}

// pendingCommand is a submitted command. Its outcome arrives as a short string.
type pendingCommand struct{ outcome chan string }

// submitAsync submits a command in the background, with a timeout in seconds.
func (p *fakeLog) submitAsync(command string, seconds int) pendingCommand {
	a := pendingCommand{make(chan string, 2)}
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(seconds)*time.Second)
		defer cancel()
		result, err := p.submit(ctx, []byte(command))
		switch {
		case err == nil:
			a.outcome <- result.ID
		case errors.Is(err, cairn.ErrUnknownOutcome):
			a.outcome <- "unknown"
		case errors.Is(err, cairn.ErrUnavailable), errors.Is(err, ErrNotLeader):
			a.outcome <- "not done"
		default:
			a.outcome <- err.Error()
		}
	}()
	synctest.Wait() // Wait until the command is queued or proposed.
	return a
}

// expectEntry returns the next proposed entry and checks that it holds the wanted commands.
func (p *fakeLog) expectEntry(want string) *pendingEntry {
	p.t.Helper()
	synctest.Wait()
	select {
	case e := <-p.entries:
		if got := strings.Join(e.commands, " "); got != want {
			p.t.Errorf("entry %q, want %q", got, want)
		}
		return e
	default:
		p.t.Fatalf("no entry, want %q", want)
		return nil
	}
}

func (p *fakeLog) expectNoEntry() {
	p.t.Helper()
	synctest.Wait()
	select {
	case e := <-p.entries:
		p.t.Errorf("unexpected entry %q", e.commands)
	default:
	}
}

func (p *fakeLog) expectOutcomes(want string, all ...pendingCommand) {
	p.t.Helper()
	synctest.Wait()
	var got []string
	for _, a := range all {
		select {
		case word := <-a.outcome:
			got = append(got, word)
		default:
			got = append(got, "nothing")
		}
	}
	if strings.Join(got, ", ") != want {
		p.t.Errorf("outcomes = %q, want %q", strings.Join(got, ", "), want)
	}
}

// expectQueueEmpty checks that the queue has no waiting commands and no entries in flight.
func expectQueueEmpty(t *testing.T, q *proposalQueue) {
	t.Helper()
	synctest.Wait()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.inFlight != 0 || len(q.waiting) != 0 {
		t.Errorf("%d entries and %d commands are left", q.inFlight, len(q.waiting))
	}
}

func TestQueueBatchesCommands(t *testing.T) {
	for name, test := range map[string]func(*fakeLog){
		"a single command is proposed immediately": func(p *fakeLog) {
			a := p.submitAsync("a", 9)
			p.expectEntry("a").decided <- nil
			p.expectOutcomes("a", a)
			b := p.submitAsync("b", 9)
			p.expectEntry("b").decided <- nil
			p.expectOutcomes("b", b)
		},
		"commands that arrive while two entries are in flight share the next entry": func(p *fakeLog) {
			a, b, c, d, e := p.submitAsync("a", 9), p.submitAsync("b", 9), p.submitAsync("c", 9), p.submitAsync("d", 9), p.submitAsync("e", 9)
			first, second := p.expectEntry("a"), p.expectEntry("b")
			p.expectNoEntry()
			second.decided <- nil
			third := p.expectEntry("c d e")
			f := p.submitAsync("f", 9)
			p.expectNoEntry()
			first.decided <- nil
			fourth := p.expectEntry("f")
			p.expectOutcomes("a, b, nothing, nothing, nothing, nothing", a, b, c, d, e, f)
			third.decided <- nil
			fourth.decided <- nil
			p.expectOutcomes("c, d, e, f", c, d, e, f)
			expectQueueEmpty(p.t, p.proposalQueue)
		},
		"bounded by count": func(p *fakeLog) {
			for range 2 {
				p.submitAsync("x", 9)
			}
			first, second := p.expectEntry("x"), p.expectEntry("x")
			for i := range 5 {
				p.submitAsync(fmt.Sprint(i), 9)
			}
			first.decided <- nil
			p.expectEntry("0 1 2 3").decided <- nil
			p.expectEntry("4").decided <- nil
			second.decided <- nil
		},
		"bounded by bytes": func(p *fakeLog) {
			big := strings.Repeat("-", maxBundleBytes/2)
			huge := strings.Repeat("-", 2*maxBundleBytes)
			p.submitAsync("x", 9)
			p.submitAsync("y", 9)
			first, second := p.expectEntry("x"), p.expectEntry("y")
			for _, c := range []string{big, big, "z", huge, "w"} {
				p.submitAsync(c, 9)
			}
			first.decided <- nil
			p.expectEntry(big + " " + big).decided <- nil
			p.expectEntry("z").decided <- nil
			p.expectEntry(huge).decided <- nil
			p.expectEntry("w").decided <- nil
			second.decided <- nil
		},
		"a command that times out in the queue has no effect": func(p *fakeLog) {
			a, b := p.submitAsync("a", 9), p.submitAsync("b", 1)
			c, d := p.submitAsync("c", 1), p.submitAsync("d", 9)
			first, second := p.expectEntry("a"), p.expectEntry("b")
			<-time.After(2 * time.Second)
			p.expectOutcomes("nothing, unknown, not done, nothing", a, b, c, d)
			first.decided <- nil
			p.expectEntry("d").decided <- nil
			// Commit command b, whose caller has already timed out.
			second.decided <- nil
			p.expectOutcomes("a, d", a, d)
		},
		"leadership lost": func(p *fakeLog) {
			a, b, c, d := p.submitAsync("a", 9), p.submitAsync("b", 9), p.submitAsync("c", 9), p.submitAsync("d", 9)
			lost := fmt.Errorf("leadership lost: %w", cairn.ErrUnknownOutcome)
			p.expectEntry("a").decided <- lost
			p.expectEntry("b").decided <- lost
			p.expectEntry("c d").decided <- ErrNotLeader
			p.expectOutcomes("unknown, unknown, not done, not done", a, b, c, d)
			e := p.submitAsync("e", 9) // Simulate that the node has regained leadership: a new command commits.
			p.expectEntry("e").decided <- nil
			p.expectOutcomes("e", e)
		},
		"a disk that hangs": func(p *fakeLog) {
			a, b := p.submitAsync("a", 1), p.submitAsync("b", 1)
			first, second := p.expectEntry("a"), p.expectEntry("b")
			for i := range 10 {
				c := p.submitAsync(fmt.Sprint(i), 1)
				<-time.After(2 * time.Second)
				p.expectOutcomes("not done", c)
			}
			p.expectOutcomes("unknown, unknown", a, b)
			first.decided <- nil
			second.decided <- nil
			p.expectNoEntry()
			expectQueueEmpty(p.t, p.proposalQueue)
		},
		"close": func(p *fakeLog) {
			a, b, c := p.submitAsync("a", 9), p.submitAsync("b", 9), p.submitAsync("c", 9)
			first, second := p.expectEntry("a"), p.expectEntry("b")
			p.close()
			p.expectOutcomes("nothing, nothing, not done", a, b, c)
			first.decided <- fmt.Errorf("shut down: %w", cairn.ErrUnknownOutcome)
			second.decided <- nil
			p.expectOutcomes("unknown, b", a, b)
			p.expectOutcomes("not done", p.submitAsync("d", 9))
			p.expectNoEntry()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(newFakeLog(t, 2, 4)) })
		})
	}
}

// TestQueueDoesNotBatchForOldNodes checks that each command is proposed immediately as its own
// entry while any node's release is too old to decode batches.
func TestQueueDoesNotBatchForOldNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newFakeLog(t, math.MaxInt, 1)
		for _, c := range []string{"a", "b", "c", "d"} {
			p.submitAsync(c, 9)
		}
		for _, c := range []string{"a", "b", "c", "d"} {
			defer func(e *pendingEntry) { e.decided <- nil }(p.expectEntry(c))
		}
		p.expectNoEntry()
	})
}

// TestQueueResolvesEachCommandOnce runs random callers, deadlines and failures. Each command must
// be in at most one entry, a command reported as not done must be in none, and each caller must get
// its own result.
func TestQueueResolvesEachCommandOnce(t *testing.T) {
	seed := testseed.Get(t)
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(seed, 0))
		var mu sync.Mutex
		written := map[string]int{}
		refused := map[string]bool{}
		q := newProposalQueue(func(commands [][]byte, _ time.Time) ([]fsm.Result, error) {
			mu.Lock()
			took, fails := time.Duration(random.IntN(300))*time.Millisecond, random.IntN(8)
			results := make([]fsm.Result, len(commands))
			for i, c := range commands {
				results[i].ID = string(c)
				if fails == 0 {
					refused[string(c)] = true
				} else {
					written[string(c)]++
				}
			}
			mu.Unlock()
			<-time.After(took)
			switch fails {
			case 0:
				return nil, ErrNotLeader
			case 1:
				return nil, fmt.Errorf("lost: %w", cairn.ErrUnknownOutcome)
			}
			return results, nil
		}, func() (int, int) { return maxInFlight, 8 }, func() {})
		var callers sync.WaitGroup
		answers := make([]int, 4)
		for i := range 2000 {
			mu.Lock()
			after, timeout := time.Duration(random.IntN(10_000))*time.Millisecond, time.Duration(1+random.IntN(400))*time.Millisecond
			mu.Unlock()
			callers.Go(func() {
				<-time.After(after)
				ctx, cancel := context.WithTimeout(context.Background(), timeout)
				defer cancel()
				name := fmt.Sprint(i)
				result, err := q.submit(ctx, []byte(name))
				mu.Lock()
				defer mu.Unlock()
				switch {
				case err == nil:
					answers[0]++
					if result.ID != name || written[name] != 1 {
						t.Errorf("%s got the result of %s; written %d times", name, result.ID, written[name])
					}
				case errors.Is(err, cairn.ErrUnknownOutcome):
					answers[1]++
				case errors.Is(err, ErrNotLeader):
					answers[2]++
					if written[name] != 0 || !refused[name] {
						t.Errorf("%s was rejected with ErrNotLeader but was written", name)
					}
				case errors.Is(err, cairn.ErrUnavailable):
					answers[3]++
					refused[name] = true
				default:
					t.Errorf("%s: %v", name, err)
				}
			})
		}
		callers.Wait()
		<-time.After(time.Second) // Let the entries that are still in flight complete.
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		for name, times := range written {
			if times != 1 || refused[name] {
				t.Errorf("%s was written %d times; refused: %v", name, times, refused[name])
			}
		}
		if slices.Contains(answers, 0) {
			t.Errorf("counts of results, unknown, no leader, withdrawn = %v, want all nonzero", answers)
		}
		expectQueueEmpty(t, q)
	})
}
