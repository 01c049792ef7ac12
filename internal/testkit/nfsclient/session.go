package nfsclient

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

const maxSlots = 32

var errSessionLost = errors.New("session lost")

// session is an NFS 4.1 session. Its slots let the server detect retransmissions.
type session struct {
	transport *transport
	id        []byte
	clientID  uint64
	epoch     int        // see registration.epoch
	slots     chan *slot // idle slots
	lost      chan struct{}
	lostOnce  sync.Once
}

type slot struct {
	number, sequence uint32
	isInterrupted    bool // the server may or may not have seen sequence
}

// request is a COMPOUND without its SEQUENCE.
type request struct {
	// build runs for each attempt, because recovery changes state IDs. It and the decoders run
	// while the request has a slot, which excludes recovery.
	build      func(*session) ([]op, error)
	isReadOnly bool // the server need not cache the reply
	isResent   bool // an earlier attempt may have run, and its reply is lost
}

func newRequest(ops ...op) *request {
	return &request{build: func(*session) ([]op, error) { return ops, nil }}
}

func newQuery(ops ...op) *request {
	r := newRequest(ops...)
	r.isReadOnly = true
	return r
}

// do runs a request until it has a result or the session is lost.
func (s *session) do(ctx context.Context, r *request) error {
	for {
		err := s.attempt(ctx, r)
		if hasStatus(err, statusUncachedReply) {
			r.isResent = true
		} else if !hasStatus(err, statusGrace, statusDelay) && (!s.transport.config.WaitsForSpace || !hasStatus(err, statusNoSpace)) {
			return err
		}
		if err := pause(ctx, err); err != nil {
			return err
		}
	}
}

func (s *session) attempt(ctx context.Context, r *request) error {
	var sl *slot
	select {
	case sl = <-s.slots:
		defer func() { s.slots <- sl }()
	case <-s.lost:
		return errSessionLost
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if sl.isInterrupted {
		// A lone SEQUENCE uses up the number either way. A real request could receive the cached
		// reply of the cancelled one.
		if err := s.exchange(ctx, sl, newQuery(), nil); err != nil && sl.isInterrupted {
			return err
		}
	}
	ops, err := r.build(s)
	if err != nil {
		return err
	}
	return s.exchange(ctx, sl, r, ops)
}

// exchange sends ops with the next sequence number of a slot.
func (s *session) exchange(ctx context.Context, sl *slot, r *request, ops []op) error {
	args := compound.Op(opSequence).Raw(s.id).U32(sl.sequence).U32(sl.number).U32(uint32(cap(s.slots) - 1))
	args.U32(boolean(!r.isReadOnly))
	ops = append([]op{{args, func(d *decoder) { d.fixed(36) }}}, ops...)
	mayHaveRun := false
	for {
		reply, isUnanswered, err := s.transport.call(ctx, ops)
		mayHaveRun = mayHaveRun || isUnanswered
		if err != nil {
			sl.isInterrupted = sl.isInterrupted || mayHaveRun
			return err
		}
		succeeded, err := decodeResults(reply, ops)
		switch {
		case hasStatus(err, statusBadSession, statusDeadSession, statusStaleClientID),
			succeeded == 0 && hasStatus(err, statusExpired, statusMisordered, statusBadSlot):
			r.isResent = r.isResent || mayHaveRun
			s.lostOnce.Do(func() { close(s.lost) })
			return fmt.Errorf("%w: %v", errSessionLost, err)
		case succeeded > 0 || hasStatus(err, statusFalseRetry):
			sl.sequence++
			sl.isInterrupted = false
			return err
		case !hasStatus(err, statusDelay, statusUncachedReply):
			return err
		}
		// The first transmission is still running. Ganesha reports that as an uncached reply.
		if err := pause(ctx, err); err != nil {
			sl.isInterrupted = sl.isInterrupted || mayHaveRun
			return err
		}
	}
}

// drain acquires all slots for good. Recovery then sees every open and lock that was granted.
func (s *session) drain(ctx context.Context) error {
	for range cap(s.slots) {
		select {
		case <-s.slots:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

func boolean(b bool) uint32 {
	if b {
		return 1
	}
	return 0
}
