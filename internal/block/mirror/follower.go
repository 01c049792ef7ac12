package mirror

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	helloTimeout = 10 * time.Second
	// readAhead is the size of a TLS record.
	readAhead = 16 << 10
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
	f := &follower{conn: conn, inbox: inbox{in: bufio.NewReaderSize(conn, readAhead)}, sending: newSemaphore(), flushes: newFlusher(), hasSettled: make(chan struct{}, 1)}
	greeting, err := f.readHello()
	if err != nil {
		return err
	}
	if f.Replica = host.FindMirror(greeting.Replica); f.Replica == nil {
		return f.reject(fmt.Errorf("the replica is not open on its node: %w", cairn.ErrUnavailable))
	}
	f.detectEarlierImage(greeting.StoredTerm)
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
	f.background.Go(func() { end(f.flushLoop(ctx)) })
	f.background.Go(func() { end(f.checkpointLoop(ctx)) })
	var second sync.WaitGroup
	second.Go(func() { end(f.receive(ctx)) })
	end(f.receive(ctx))
	second.Wait()
	f.endRevert()
	f.background.Wait()
	f.inbox.reader.Wait()
	f.withdrawTicket(greeting.Replica)
	return nil
}

// follower is a mirror's session.
type follower struct {
	*Replica
	conn    net.Conn
	inbox   inbox
	sending semaphore

	flushes *flusher

	hasSettled  chan struct{}
	background  sync.WaitGroup // work beside the stream
	isScrubbing atomic.Bool
	reverted    *source // the snapshot that a revert is reading, or nil
}

func (f *follower) readHello() (h hello, err error) {
	if err := f.conn.SetDeadline(time.Now().Add(helloTimeout)); err != nil {
		return h, err
	}
	m, _, err := readMessage(f.inbox.in, nil)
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
	if f.LacksSpace() && f.cfg.Failed != nil {
		f.cfg.Failed()
	}
	return f.reject(err)
}

// LacksSpace reports whether the replica's last failure was a full pool, and it has not caught up since.
func (r *Replica) LacksSpace() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return IsNoSpace(r.failure)
}

// IsNoSpace reports whether the cause of a disk error is a full pool.
func IsNoSpace(err error) bool {
	return errors.Is(err, cairn.ErrNoSpace) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// receive handles the primary's messages until the stream fails. Two goroutines run it, and take turns.
func (f *follower) receive(ctx context.Context) error {
	for hasTurn := false; ctx.Err() == nil; {
		if !hasTurn {
			hasTurn = f.flushes.awaitTurn(ctx)
			continue
		}
		batch, err := f.inbox.next()
		if err != nil {
			return err
		}
		isInline := f.flushes.tryClaim(batch)
		if err := f.handleBatch(ctx, batch); err != nil {
			return err
		}
		if isInline {
			if hasTurn, err = f.flushInline(); err != nil {
				return err
			}
		}
	}
	return context.Cause(ctx)
}

func (f *follower) handleBatch(ctx context.Context, batch []message) error {
	if err := f.prepareChanges(ctx, batch); err != nil {
		return f.fail(err)
	}
	var applied uint64
	for i := range batch {
		m := &batch[i]
		// The primary must not take the wait for a fault.
		if m.isChange() && f.log.IsBusy(m.Range, m.kind == kindZero) {
			if err := f.send(message{kind: kindApplied, seq: applied, Range: drivers.Range{End: maxLoadTimeouts * bytesPerTimeout}}); err != nil {
				return err
			}
		}
		reply, err := f.handle(ctx, m)
		if err != nil {
			return f.fail(err)
		}
		if m.kind == kindStamps || m.kind == kindHash || m.kind == kindGroups || m.kind == kindRead || m.kind == kindRevert {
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
	return f.send(message{kind: kindApplied, seq: applied, Range: drivers.Range{End: f.otherUnsynced()}})
}

// prepareChanges records the changes of a batch as doubts, and stamps and prepares their ranges.
// The changes then share their waits for the disk.
func (f *follower) prepareChanges(ctx context.Context, batch []message) error {
	var (
		doubts []doubt
		ranges []drivers.Range
		era    Era
	)
	isWarm := f.isWarm()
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
	if !f.stamps.want(era, ranges) {
		f.inbox.readAhead()
		if err := f.stamps.stamp(era, ranges...); err != nil {
			return err
		}
	}
	return f.prepareStorage(ctx, batch)
}

// prepareStorage reads the missing sums of a batch at the same time. While the batch waits for the disk, or
// is large, another goroutine receives and decrypts the next one.
func (f *follower) prepareStorage(ctx context.Context, batch []message) error {
	var writes, zeros, uncached []drivers.Range
	size := 0
	for i := range batch {
		m := &batch[i]
		if m.kind == kindZero {
			zeros = append(zeros, m.Range)
		}
		if m.kind != kindWrite {
			continue
		}
		if size += len(m.payload); !f.log.IsPrepared(m.Start, m.Len()) {
			writes = append(writes, m.Range)
		}
		if !f.data.IsCached(checksum.WholeBlocks(m.Range)) {
			uncached = append(uncached, m.Range)
		}
	}
	if len(writes)+len(zeros)+len(uncached) == 0 && size < maxBatchSize {
		return nil
	}
	f.inbox.readAhead()
	f.data.Prefetch(ctx, uncached)
	return f.log.Prepare(context.WithoutCancel(ctx), writes, zeros)
}

func (f *follower) handle(ctx context.Context, m *message) (reply []byte, err error) {
	switch m.kind {
	case kindWrite, kindZero:
		return nil, f.apply(m)
	case kindFlush, kindJoin, kindSettle, kindSync:
		f.flushes.request(m)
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
		return nil, f.followSnapshot(ctx, cairn.SnapshotID(m.payload))
	case kindStamps:
		f.endRevert()
		f.degrade(intact, nil)
		if err := f.updateHeader(func(h *header) { h.IsPartial = true }); err != nil {
			return nil, err
		}
		if err := f.stamps.merge(parseStamps(m.payload)); err != nil {
			return nil, err
		}
		return appendStamps(nil, f.stamps.all()), nil
	case kindHash:
		return f.hashRanges(ctx, block.DecodeRanges(m.payload))
	case kindRead:
		return f.read(ctx, m.Range), nil
	case kindGroups:
		return f.summarizeRanges(ctx, block.DecodeRanges(m.payload))
	case kindScrubHash, kindScrubRead, kindScrubWrite, kindScrubSync, kindScrubSnapshot:
		return nil, f.handleScrub(ctx, m)
	case kindCheck, kindFind, kindUncertain, kindHole, kindExtents, kindDigest, kindBookmarks, kindChanges, kindCheckpoint, kindQueue:
		return nil, f.handleQuery(ctx, *m)
	case kindBookmark:
		return nil, f.handleBookmark(m)
	case kindRevert:
		return f.revert(ctx, m)
	case kindRepair, kindConfirm, kindLost:
		return nil, f.applyVerdict(ctx, m)
	}
	return nil, protocolError("message %d is unknown", m.kind)
}

// SnapshotFailure describes a snapshot that a mirror could not create.
type SnapshotFailure struct {
	ID  cairn.SnapshotID
	Err error
}

// FailedSnapshot returns why the replica has not created the last snapshot of its primary, or nil.
func (r *Replica) FailedSnapshot() *SnapshotFailure {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failedSnapshot
}

func (f *follower) followSnapshot(ctx context.Context, id cairn.SnapshotID) error {
	err := f.createSnapshot(ctx, id)
	var failure *SnapshotFailure
	if err != nil && ctx.Err() == nil {
		failure = &SnapshotFailure{id, err}
	}
	f.mu.Lock()
	f.failedSnapshot = failure
	f.mu.Unlock()
	if failure != nil && f.cfg.Failed != nil {
		f.cfg.Failed()
	}
	return err
}

func (f *follower) hashRanges(ctx context.Context, ranges []drivers.Range) (hashes []byte, err error) {
	var data []byte
	free := int64(maxCompareSize)
	for _, r := range ranges {
		if free -= r.Len(); !f.contains(r) || free < 0 {
			return nil, protocolError("cannot hash from %d to %d", r.Start, r.End)
		}
		size := blockCount(r) * blockSize
		if data = slices.Grow(data[:0], size)[:size]; hasNoData(ctx, f.data, r) {
			hashes = appendBlockHashes(hashes, data, true)
			continue
		}
		blocks, err := f.data.Inspect(ctx, data, r.Start)
		if err != nil {
			return nil, err
		}
		// The primary overwrites a bad block, because none of its own has that hash.
		for i, b := range blocks {
			hash := hashChecked(data[i*blockSize:min(int(r.Len()), (i+1)*blockSize)], b)
			hashes = append(hashes, hash[:]...)
		}
	}
	if !slices.ContainsFunc(hashes, func(b byte) bool { return b != 0 }) {
		return nil, nil
	}
	return hashes, nil
}

// read returns a range's data, or nil if this replica cannot read it either.
func (f *follower) read(ctx context.Context, r drivers.Range) []byte {
	if !f.contains(r) || r.Len() > maxPayload {
		return nil
	}
	data := make([]byte, r.Len())
	if err := f.data.Read(ctx, data, r.Start); err != nil {
		f.cfg.Logger.Error("mirror: cannot read a range for the primary", "offset", r.Start, "error", err)
		return nil
	}
	return data
}

// checkpointLoop stores the sums of each settled era. No flush waits for that.
func (f *follower) checkpointLoop(ctx context.Context) error {
	var retry <-chan time.Time
	if f.Checksums().Err != nil {
		signal(f.hasFailedCheckpoint)
	}
	for {
		select {
		case <-f.hasFailedCheckpoint:
			retry = time.After(eraDuration)
			continue
		case <-retry:
		case <-f.hasSettled:
		case <-f.isCrowded:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := f.checkpoint(ctx); err != nil {
			return f.fail(err)
		}
	}
}

// signal wakes the goroutine that waits on a channel of capacity one.
func signal(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default: // A signal is pending already.
	}
}
