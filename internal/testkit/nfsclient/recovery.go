package nfsclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

var errScopeChanged = errors.New("the server scope has changed")

// registration is the client ID. Only Mount and then maintainSession use it.
type registration struct {
	verifier uint64 // identifies this mount among those with the same name
	clientID uint64
	sequence uint32 // of the next CREATE_SESSION
	scope    string
	epoch    int // number of client IDs so far; a restarted server may reuse an ID
}

// maintainSession replaces lost sessions. It runs in the background, so that the deadline of a
// caller cannot interrupt a reclaim.
func (c *Client) maintainSession(s *session) {
	for {
		select {
		case <-s.lost:
		case <-c.ctx.Done():
			return
		}
		c.session.clear(s, errSessionLost)
		if s.drain(c.ctx) != nil {
			return
		}
		var err error
		for s, err = c.establish(c.ctx); err != nil; s, err = c.establish(c.ctx) {
			c.session.clear(nil, err)
			if pause(c.ctx, err) != nil {
				return
			}
		}
		c.session.set(s)
	}
}

func (c *Client) renewLease(lease time.Duration) {
	ticker := time.NewTicker(max(lease, time.Second) / 3)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			_ = c.do(c.ctx, newQuery()) // A lost session starts recovery, and the next tick retries.
		case <-c.ctx.Done():
			return
		}
	}
}

// establish creates a session and reclaims the client's state. The server may restart meanwhile.
func (c *Client) establish(ctx context.Context) (*session, error) {
	for {
		s, err := c.createSession(ctx)
		if err == nil {
			err = c.reclaim(ctx, s)
		}
		if !errors.Is(err, errSessionLost) && !hasStatus(err, statusStaleClientID, statusExpired, statusDelay, statusGrace) {
			return s, err
		}
		if err := pause(ctx, err); err != nil {
			return nil, err
		}
	}
}

// exchangeID registers the client, unless the server still knows it.
func (c *Client) exchangeID(ctx context.Context) error {
	const useNonPNFS, confirmed = 0x10000, 0x80000000
	r := &c.registration
	var id uint64
	var sequence, flags uint32
	var scope string
	args := compound.Op(opExchangeID).U64(r.verifier).Opaque(c.transport.config.Name).U32(useNonPNFS)
	args.U32(0).U32(0) // no state protection, no implementation ID
	err := c.callAlone(ctx, op{args, func(d *decoder) {
		id, sequence, flags = d.u64(), d.u32(), d.u32()
		d.fixed(4 + 8) // state protection and minor ID of the server
		d.opaque()     // major ID
		scope = string(d.opaque())
	}})
	if err != nil {
		return fmt.Errorf("EXCHANGE_ID: %w", err)
	}
	if scope != r.scope {
		for _, f := range c.openFiles() {
			f.loseState(errScopeChanged)
		}
	}
	if flags&confirmed == 0 || id != r.clientID || scope != r.scope {
		r.clientID, r.sequence, r.scope = id, sequence, scope
		r.epoch++
	}
	return nil
}

func (c *Client) createSession(ctx context.Context) (*session, error) {
	const maxCachedReply, maxOperations, callbackProgram, authNone = 8 << 10, 64, 0x40000000, 0
	if err := c.exchangeID(ctx); err != nil {
		return nil, err
	}
	r := &c.registration
	s := &session{transport: &c.transport, clientID: r.clientID, epoch: r.epoch, lost: make(chan struct{})}
	args := compound.Op(opCreateSession).U64(r.clientID).U32(r.sequence).U32(0)
	args.U32(0).U32(maxMessage).U32(maxMessage).U32(maxCachedReply).U32(maxOperations).U32(maxSlots).U32(0)
	// The back channel is never bound, so the server grants no delegations.
	args.U32(0).U32(4096).U32(4096).U32(0).U32(2).U32(1).U32(0).U32(callbackProgram).U32(1).U32(authNone)
	var slots uint32
	err := c.callAlone(ctx, op{args, func(d *decoder) {
		s.id = d.fixed(16)
		d.fixed(7 * 4) // sequence, flags and the limits before the number of slots
		if slots = min(d.u32(), maxSlots); slots == 0 {
			d.fail(errors.New("the server granted no slots"))
		}
	}})
	if err != nil {
		return nil, fmt.Errorf("CREATE_SESSION: %w", err)
	}
	r.sequence++
	s.slots = make(chan *slot, slots)
	for number := range slots {
		s.slots <- &slot{number: number, sequence: 1}
	}
	return s, nil
}

// callAlone runs an operation outside a session.
func (c *Client) callAlone(ctx context.Context, o op) error {
	reply, _, err := c.transport.call(ctx, []op{o})
	if err == nil {
		_, err = decodeResults(reply, []op{o})
	}
	return err
}

func (c *Client) reclaim(ctx context.Context, s *session) error {
	for _, f := range c.openFiles() {
		if err := f.reclaim(ctx, s); isRejected(err) {
			f.loseState(err)
		} else if err != nil {
			return err
		}
	}
	err := s.do(ctx, newRequest(op{args: compound.Op(opReclaimComplete).U32(0)}))
	if err != nil && !hasStatus(err, statusCompleteAlready) {
		return fmt.Errorf("RECLAIM_COMPLETE: %w", err)
	}
	return nil
}

// reclaim restores the open and the lock that the file had under an earlier client ID.
func (f *File) reclaim(ctx context.Context, s *session) error {
	old := f.loadState()
	if !old.open.isSet() || old.epoch == s.epoch {
		return nil
	}
	const noDelegation = 0
	var open, lock stateID
	claim := new(compound.Args).U32(openExisting).U32(claimPrevious).U32(noDelegation)
	if err := s.do(ctx, newRequest(putFH(f.handle), f.openOp(s, claim, &open))); err != nil {
		return err
	}
	var lockErr error
	if old.isLocked {
		args := f.lockArgs(s, fileState{open: open}, true)
		lockErr = s.do(ctx, newRequest(putFH(f.handle), op{args, func(d *decoder) { lock = d.stateID() }}))
		if lockErr != nil && !isRejected(lockErr) {
			return lockErr
		}
	}
	f.updateState(func(state *fileState) {
		if lockErr != nil {
			state.lose(lockErr)
		}
		state.epoch, state.open, state.lock = s.epoch, open, lock
	})
	return nil
}
