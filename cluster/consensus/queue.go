package consensus

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// maxInFlight is the maximum number of proposed but unfinished log entries. One entry is
	// written and replicated while the next collects new commands. A higher limit would only put
	// fewer commands into each entry.
	maxInFlight = 2
	// maxBundled and maxBundleBytes limit the commands batched into one log entry. A large batch
	// delays its first command. It also costs memory and message size, because Raft caches recent
	// entries and sends many per message.
	maxBundled     = 256
	maxBundleBytes = 128 << 10
)

// proposalQueue batches commands that arrive while other entries are in flight into one log entry.
// If a slot is free, a command is proposed immediately and alone.
//
// Each entry in flight has one goroutine. Every command gets exactly one result. A command that is
// still queued when its caller gives up, or when the queue closes, is guaranteed to have no effect.
type proposalQueue struct {
	// propose is the callback that commits the commands as one log entry and returns their results.
	// An error applies to all of the commands. The callback must return when Raft stops, because
	// queued commands wait for it.
	propose func(commands [][]byte, deadline time.Time) ([]fsm.Result, error)
	// limits returns the maximum number of entries in flight and of commands per entry.
	limits func() (entries, commands int)
	// idle is called when the last entry in flight has completed and the queue is empty.
	idle func()

	mu       sync.Mutex
	waiting  []*proposal // queued commands in arrival order
	inFlight int         // number of entries in flight
	closed   bool
}

// proposal is a queued command. Its result and err are valid once done is closed.
type proposal struct {
	data     []byte
	deadline time.Time
	done     chan struct{}
	result   fsm.Result
	err      error
}

func newProposalQueue(propose func([][]byte, time.Time) ([]fsm.Result, error), limits func() (int, int), idle func()) *proposalQueue {
	return &proposalQueue{propose: propose, limits: limits, idle: idle}
}

// submit queues a command and waits for its result until ctx is done. ctx must have a deadline.
func (q *proposalQueue) submit(ctx context.Context, data []byte) (fsm.Result, error) {
	deadline, _ := ctx.Deadline()
	p := &proposal{data: data, deadline: deadline, done: make(chan struct{})}
	if !q.enqueue(p) {
		return fsm.Result{}, fmt.Errorf("raft: this node is stopping: %w", cairn.ErrUnavailable)
	}
	select {
	case <-p.done:
		return p.result, p.err
	case <-ctx.Done():
		if q.removeIfQueued(p) {
			return fsm.Result{}, fmt.Errorf("raft: the command was still queued at the deadline: %w", cairn.ErrUnavailable)
		}
		return fsm.Result{}, fmt.Errorf("raft: no answer before the deadline: %w", cairn.ErrUnknownOutcome)
	}
}

// enqueue adds p to the queue, and starts proposing unless the limit of entries in flight is
// reached. It reports false if the queue is closed.
func (q *proposalQueue) enqueue(p *proposal) bool {
	entries, _ := q.limits()
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return false
	}
	q.waiting = append(q.waiting, p)
	if q.inFlight < entries {
		q.inFlight++
		go q.proposeUntilEmpty()
	}
	return true
}

// removeIfQueued removes p from the queue. It reports false if p was already proposed.
func (q *proposalQueue) removeIfQueued(p *proposal) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.Index(q.waiting, p)
	if i < 0 {
		return false
	}
	q.waiting = slices.Delete(q.waiting, i, i+1)
	return true
}

// proposeUntilEmpty proposes one entry after another until the queue is empty.
func (q *proposalQueue) proposeUntilEmpty() {
	for {
		_, maxCommands := q.limits()
		batch, last := q.takeBatch(maxCommands)
		if len(batch) == 0 {
			if last {
				q.idle()
			}
			return
		}
		commands := make([][]byte, len(batch))
		deadline := batch[0].deadline
		for i, p := range batch {
			commands[i] = p.data
			if p.deadline.After(deadline) {
				deadline = p.deadline
			}
		}
		results, err := q.propose(commands, deadline)
		for i, p := range batch {
			if p.err = err; err == nil {
				p.result = results[i]
			}
			close(p.done)
		}
	}
}

// takeBatch dequeues the oldest commands that fit into one log entry, at least one. If the queue is
// empty, it decrements q.inFlight instead. The result last is true if no entry remains in flight.
func (q *proposalQueue) takeBatch(maxCommands int) (batch []*proposal, last bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n, size := 0, 0
	for n < min(maxCommands, len(q.waiting)) {
		if size += len(q.waiting[n].data); n > 0 && size > maxBundleBytes {
			break
		}
		n++
	}
	batch = slices.Clone(q.waiting[:n])
	q.waiting = slices.Delete(q.waiting, 0, n)
	if n == 0 {
		q.inFlight--
	}
	return batch, q.inFlight == 0
}

// close rejects new commands and fails the queued ones, which have had no effect. Entries in flight
// get their result from propose.
func (q *proposalQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	for _, p := range q.waiting {
		p.err = fmt.Errorf("raft: this node is stopping: %w", cairn.ErrUnavailable)
		close(p.done)
	}
	q.waiting = nil
}
