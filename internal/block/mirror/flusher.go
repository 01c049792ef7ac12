package mirror

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/internal/block/writelog"
)

// This file runs a mirror's flushes. They run beside the stream, so that writes continue meanwhile.
// If nothing else is in flight and the disk is fast, the receiver flushes itself, which wakes no thread.

const (
	// A receiver flushes itself only after a flush that took less than quickFlush.
	quickFlush = 2 * time.Millisecond
	// maxInlineFlush is how long the stream waits for such a flush, until the other receiver takes over.
	maxInlineFlush = 10 * time.Millisecond
)

// flushRequest merges the requests that wait for the next sync.
type flushRequest struct {
	seq        uint64
	settle     Era
	joined     uint64 // 0 unless the replica joins
	needsReply bool
	position   writelog.Position
}

type flusher struct {
	mu        sync.Mutex
	next      flushRequest
	wasQuick  bool
	isClaimed bool // whether a receiver will take the next request

	hasRequest chan struct{}
	running    semaphore

	// The turn to receive is in one place: with a receiver, in turn, or in isTurnFree during an inline flush.
	turn       chan struct{}
	isTurnFree atomic.Bool
	isWatching atomic.Bool
}

func newFlusher() *flusher {
	f := &flusher{hasRequest: make(chan struct{}, 1), running: newSemaphore(), turn: make(chan struct{}, 1)}
	signal(f.turn)
	return f
}

func (f *flusher) request(m *message) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next.seq = max(f.next.seq, m.seq)
	switch m.kind {
	case kindFlush:
		if m.End != 0 {
			f.next.position = positionOf(m)
		}
	case kindSettle:
		f.next.settle = m.era
	case kindJoin:
		f.next.joined = uint64(m.era)
	case kindSync:
		f.next.needsReply = true
	}
	if !f.isClaimed {
		signal(f.hasRequest)
	}
}

func (f *flusher) takeRequest() (request flushRequest) {
	f.mu.Lock()
	defer f.mu.Unlock()
	request, f.next, f.isClaimed = f.next, flushRequest{}, false
	return request
}

func (f *flusher) awaitTurn(ctx context.Context) (hasTurn bool) {
	select {
	case <-f.turn:
		return true
	case <-ctx.Done():
		return false
	}
}

// tryClaim reports whether a batch is a flush or a FUA write with no other request in flight. The
// caller must then call flushInline after the batch.
func (f *flusher) tryClaim(batch []message) bool {
	first, last := &batch[0], &batch[len(batch)-1]
	if last.kind != kindFlush || len(batch) > 2 || first.seq != first.watermark+1 {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.wasQuick || f.next != (flushRequest{}) {
		return false
	}
	select {
	case f.running <- struct{}{}:
		f.isClaimed = true
	default:
	}
	return f.isClaimed
}

// flushInline runs the flush that tryClaim has claimed.
func (f *follower) flushInline() (hasTurn bool, err error) {
	flushes, request := f.flushes, f.flushes.takeRequest()
	flushes.isTurnFree.Store(true)
	// A timer for each flush would wake a thread too. So one may end the turn of a later flush early.
	if !flushes.isWatching.Swap(true) {
		time.AfterFunc(maxInlineFlush, func() {
			if flushes.isWatching.Store(false); flushes.isTurnFree.Swap(false) {
				signal(flushes.turn)
			}
		})
	}
	err = f.flush(request)
	flushes.running.unlock()
	return flushes.isTurnFree.Swap(false), err
}

// flushLoop runs the other flushes.
func (f *follower) flushLoop(ctx context.Context) error {
	for {
		select {
		case <-f.flushes.hasRequest:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		select {
		case f.flushes.running <- struct{}{}:
		case <-ctx.Done(): // A receiver that fails keeps its claim.
			return context.Cause(ctx)
		}
		err := f.flush(f.flushes.takeRequest())
		if f.flushes.running.unlock(); err != nil {
			return err
		}
	}
}

// flush completes and acknowledges a request. The caller holds f.flushes.running.
func (f *follower) flush(request flushRequest) error {
	if request == (flushRequest{}) {
		return nil
	}
	start := time.Now()
	if err := f.completeFlush(request); err != nil {
		return f.fail(err)
	}
	f.flushes.mu.Lock()
	f.flushes.wasQuick = time.Since(start) < quickFlush
	f.flushes.mu.Unlock()
	if request.settle != 0 {
		signal(f.hasSettled)
	}
	if err := f.send(message{kind: kindFlushed, seq: request.seq}); err != nil || !request.needsReply {
		return err
	}
	return f.send(message{kind: kindReply})
}

func (f *follower) completeFlush(request flushRequest) error {
	if request.joined != 0 || f.isWarm() { // Any other replica may lack earlier changes.
		f.log.SetPosition(request.position)
	}
	if err := f.sync(); err != nil {
		return err
	}
	if request.joined != 0 {
		if err := f.becomeWarm(request.joined); err != nil {
			return err
		}
	}
	return f.updateHeader(func(h *header) {
		h.Settled, h.IsRescanned = max(h.Settled, request.settle), h.IsRescanned && request.settle == 0
	})
}
