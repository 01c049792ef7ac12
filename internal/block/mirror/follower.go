package mirror

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	helloTimeout = 10 * time.Second
	// readAhead is the size of a TLS record.
	readAhead = 16 << 10
	// maxBatchSize limits the bytes that a mirror reads before it applies them.
	maxBatchSize = 256 << 10
	// maxPrepares limits the concurrent Prepare calls for one batch.
	maxPrepares = 32
)

// Host finds the replicas of a node.
type Host interface {
	// FindMirror returns the open replica with the ID, or nil if it cannot be a mirror now.
	FindMirror(id cairn.ReplicaID) *Replica
}

// Accept runs the mirror's side of a stream, and closes conn when the stream ends. It returns an
// error only for a stream that it rejects. The primary logs why other streams end.
func Accept(ctx context.Context, conn net.Conn, host Host) error {
	defer conn.Close()
	f := &follower{conn: conn, in: bufio.NewReaderSize(conn, readAhead), sending: newSemaphore(), hasFlush: make(chan struct{}, 1)}
	greeting, err := f.readHello()
	if err != nil {
		return err
	}
	if f.Replica = host.FindMirror(greeting.Replica); f.Replica == nil {
		return f.reject(fmt.Errorf("the replica is not open on its node: %w", cairn.ErrUnavailable))
	}
	ctx, end, err := f.fence(ctx, greeting.Term)
	if err != nil {
		return f.reject(err)
	}
	defer end(nil)
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := f.beginSession(ctx, greeting.Term); err != nil {
		return f.reject(err)
	}
	defer f.owner.unlock()
	if err := f.sendState(ctx); err != nil {
		return f.reject(err)
	}
	var flusher sync.WaitGroup
	flusher.Go(func() { end(f.flushLoop(ctx)) })
	end(f.receive(ctx))
	flusher.Wait()
	f.scrubs.Wait()
	return nil
}

// follower is a mirror's session.
type follower struct {
	*Replica
	conn    net.Conn
	in      *bufio.Reader
	sending semaphore
	buffers sync.Pool // of *[]byte, so that an idle stream holds no large buffer

	flushMu  sync.Mutex
	flush    flushRequest
	hasFlush chan struct{}

	scrubs      sync.WaitGroup
	isScrubbing atomic.Bool
}

// flushRequest merges the requests that wait for the next sync.
type flushRequest struct {
	seq        uint64
	settle     Era
	joined     uint64 // 0 unless the replica joins
	needsReply bool
}

func (f *follower) readHello() (h hello, err error) {
	if err := f.conn.SetDeadline(time.Now().Add(helloTimeout)); err != nil {
		return h, err
	}
	m, _, err := readMessage(f.in, nil)
	if err != nil {
		return h, fmt.Errorf("read hello: %w", err)
	}
	if m.kind != kindHello || json.Unmarshal(m.payload, &h) != nil {
		return h, protocolError("the stream starts with message %d", m.kind)
	}
	return h, f.conn.SetDeadline(time.Time{})
}

func (f *follower) sendState(ctx context.Context) (err error) {
	state := f.state()
	if state.Snapshots, err = f.cfg.Store.Snapshots(ctx); err != nil {
		return fmt.Errorf("list snapshots: %w", err)
	}
	text, err := json.Marshal(state)
	if err != nil {
		return err
	}
	return f.send(message{kind: kindReply, payload: text})
}

func (f *follower) send(m message) error {
	defer f.sending.lock()()
	_, err := f.conn.Write(m.appendTo(nil))
	return err
}

// reject tells the primary why the stream ends, and returns that reason.
func (f *follower) reject(reason error) error {
	// The primary also notices the closed stream, so it does not depend on this message.
	_ = f.conn.SetWriteDeadline(time.Now().Add(helloTimeout))
	_ = f.send(message{kind: kindFailure, payload: []byte(reason.Error())})
	return reason
}

// fail ends the stream because the replica could not follow it.
func (f *follower) fail(err error) error {
	f.degrade(intact, err)
	return f.reject(err)
}

// receive handles the primary's messages until the stream fails.
func (f *follower) receive(ctx context.Context) error {
	var batch []message
	for ctx.Err() == nil {
		if _, err := f.in.Peek(1); err != nil {
			return err
		}
		buf, _ := f.buffers.Get().(*[]byte)
		if buf == nil {
			buf = new([]byte)
		}
		*buf, batch = (*buf)[:0], batch[:0]
		for hasMore := true; hasMore; {
			m, extended, err := readMessage(f.in, *buf)
			if err != nil {
				return err
			}
			*buf, batch = extended, append(batch, m)
			// Only the last message of a batch may be slow, or depend on earlier changes.
			hasMore = m.flags&flagMore != 0 && len(*buf) < maxBatchSize && (m.isChange() || m.kind == kindFlush)
		}
		if err := f.handleBatch(ctx, batch); err != nil {
			return err
		}
		clear(batch)
		f.buffers.Put(buf)
	}
	return context.Cause(ctx)
}

func (f *follower) handleBatch(ctx context.Context, batch []message) error {
	if err := f.prepareChanges(batch); err != nil {
		return f.fail(err)
	}
	var applied uint64
	for i := range batch {
		m := &batch[i]
		reply, err := f.handle(ctx, m)
		if err != nil {
			return f.fail(err)
		}
		if m.kind == kindStamps || m.kind == kindHash || m.kind == kindGroups || m.kind == kindRead {
			if err := f.send(message{kind: kindReply, payload: reply}); err != nil {
				return err
			}
		}
		if m.kind != kindFlush && m.kind != kindJoin {
			applied = max(applied, m.seq)
		}
	}
	if applied == 0 {
		return nil
	}
	return f.send(message{kind: kindApplied, seq: applied})
}

// prepareChanges records the changes of a batch as doubts, and stamps and prepares their ranges.
// The changes then share their waits for the disk.
func (f *follower) prepareChanges(batch []message) error {
	var (
		doubts []doubt
		ranges []drivers.Range
		era    Era
	)
	f.mu.Lock()
	isWarm := f.condition == warm
	f.mu.Unlock()
	for i := range batch {
		m := &batch[i]
		if !m.isChange() {
			continue
		}
		if !f.contains(m.Range) || m.kind == kindWrite && m.Len() != int64(len(m.payload)) {
			return protocolError("a change from %d to %d has %d bytes", m.Start, m.End, len(m.payload))
		}
		ranges, era = append(ranges, m.Range), max(era, m.era)
		// A warm replica gets copies only from a takeover, which may not reach the other members.
		if m.seq != 0 || isWarm {
			doubts = append(doubts, doubt{m.Range, max(m.seq, takeoverSeq)})
		}
	}
	f.updateDoubts(batch[len(batch)-1].watermark, doubts)
	if err := f.stamps.stamp(era, ranges...); err != nil || len(ranges) < 2 {
		return err
	}
	var prepares errgroup.Group
	prepares.SetLimit(maxPrepares)
	for _, r := range ranges {
		if !f.cfg.Store.IsPrepared(r.Start, r.Len()) {
			prepares.Go(func() error { return f.cfg.Store.Prepare(r.Start, r.Len()) })
		}
	}
	return prepares.Wait()
}

func (f *follower) handle(ctx context.Context, m *message) (reply []byte, err error) {
	switch m.kind {
	case kindWrite, kindZero:
		return nil, f.apply(m)
	case kindFlush, kindJoin, kindSettle, kindSync:
		f.requestFlush(m)
		return nil, nil
	case kindCurrent:
		f.recordCurrent(time.Duration(m.End))
		return nil, nil
	case kindGrow:
		return nil, f.grow(ctx, m.End)
	case kindSnapshot:
		// Sync first, so that a failure counts against the replica, and not only the snapshot.
		if err := f.sync(); err != nil {
			return nil, err
		}
		return nil, f.cfg.Store.CreateSnapshot(ctx, cairn.SnapshotID(m.payload))
	case kindStamps:
		f.degrade(intact, nil)
		if err := f.updateHeader(func(h *header) { h.IsPartial = true }); err != nil {
			return nil, err
		}
		if err := f.stamps.merge(parseStamps(m.payload)); err != nil {
			return nil, err
		}
		return appendStamps(nil, f.stamps.all()), nil
	case kindHash:
		return f.hashRanges(parseRanges(m.payload))
	case kindRead:
		return f.read(m.Range), nil
	case kindGroups:
		return f.summarizeRanges(parseRanges(m.payload))
	case kindScrubHash, kindScrubRead, kindScrubWrite, kindScrubSync:
		return nil, f.handleScrub(ctx, m)
	}
	return nil, protocolError("message %d is unknown", m.kind)
}

func (f *follower) hashRanges(ranges []drivers.Range) (hashes []byte, err error) {
	var data []byte
	free := int64(maxCompareSize)
	for _, r := range ranges {
		if free -= r.Len(); !f.contains(r) || free < 0 {
			return nil, protocolError("cannot hash from %d to %d", r.Start, r.End)
		}
		data = slices.Grow(data[:0], int(r.Len()))[:r.Len()]
		isHole, err := readSparse(f.cfg.Store, r, data)
		if err != nil {
			// No block has this hash, so the primary overwrites what cannot be read.
			f.cfg.Logger.Warn("mirror: cannot read a range; the primary sends it again", "offset", r.Start, "error", err)
			hashes = append(hashes, slices.Repeat([]byte{0xff}, blockCount(r)*hashSize)...)
			continue
		}
		hashes = appendBlockHashes(hashes, data, isHole)
	}
	if !slices.ContainsFunc(hashes, func(b byte) bool { return b != 0 }) {
		return nil, nil
	}
	return hashes, nil
}

// read returns a range's data, or nil if this replica cannot read it either.
func (f *follower) read(r drivers.Range) []byte {
	if !f.contains(r) || r.Len() > maxPayload {
		return nil
	}
	data := make([]byte, r.Len())
	if _, err := f.cfg.Store.ReadAt(data, r.Start); err != nil {
		f.cfg.Logger.Error("mirror: cannot read a range for the primary", "offset", r.Start, "error", err)
		return nil
	}
	return data
}

func (f *follower) requestFlush(m *message) {
	f.flushMu.Lock()
	defer f.flushMu.Unlock()
	f.flush.seq = max(f.flush.seq, m.seq)
	switch m.kind {
	case kindSettle:
		f.flush.settle = m.era
	case kindJoin:
		f.flush.joined = uint64(m.era)
	case kindSync:
		f.flush.needsReply = true
	}
	signal(f.hasFlush)
}

// flushLoop syncs on request, while the follower continues to apply changes.
func (f *follower) flushLoop(ctx context.Context) error {
	for {
		select {
		case <-f.hasFlush:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		f.flushMu.Lock()
		request := f.flush
		f.flush = flushRequest{}
		f.flushMu.Unlock()
		if request == (flushRequest{}) {
			continue
		}
		if err := f.completeFlush(request); err != nil {
			return f.fail(err)
		}
		if err := f.send(message{kind: kindFlushed, seq: request.seq}); err != nil {
			return err
		}
		if !request.needsReply {
			continue
		}
		if err := f.send(message{kind: kindReply}); err != nil {
			return err
		}
	}
}

func (f *follower) completeFlush(request flushRequest) error {
	if err := f.sync(); err != nil {
		return err
	}
	if request.joined != 0 {
		if err := f.becomeWarm(request.joined); err != nil {
			return err
		}
	}
	return f.updateHeader(func(h *header) { h.Settled = max(h.Settled, request.settle) })
}

// signal wakes the goroutine that waits on a channel of capacity one.
func signal(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default: // A signal is pending already.
	}
}
