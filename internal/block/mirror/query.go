package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// Messages about checksums. Only a primary that has checksums sends them, so no mirror of release
// 0.3.0 receives one. The era field numbers a query, and an empty answer means that it has failed.
const (
	kindCheck     kind = 24 // describes each block of a range; the payload names a snapshot, or is empty
	kindFind      kind = 25 // returns the blocks with given sums from any version; a likely snapshot follows the sums
	kindUncertain kind = 26 // returns 1 or hasAllMarks, and the ranges whose sums are uncertain
	kindHole      kind = 27 // returns the hole at the start of a range, which may be empty
	kindRepair    kind = 28 // no answer: good data for damaged blocks
	kindConfirm   kind = 29 // no answer: replaces the uncertain sums of a range; no payload stands for zeros
	kindLost      kind = 30 // no answer: marks blocks as lost; with an era, it replaces a copy and is stamped
	kindExtents   kind = 19 // returns 1 or hasWrongLabel, and the parts of a range with data; the payload names a snapshot
	kindDigest    kind = 18 // returns digestSums of a range; the payload names a snapshot
)

// hasAllMarks means that the replica's sums are not new, so they still mark its lost blocks. Release
// 0.4.0 neither sends nor reads it.
const hasAllMarks = 2

// hasWrongLabel means that a copy of a snapshot says nothing about its holes. Release 0.4.0 neither
// sends nor reads it.
const hasWrongLabel = 2

// maxQueries limits the queries of one link that are in progress.
const maxQueries = 16

var errNoResponse = fmt.Errorf("a replica that may have a good copy does not respond: %w", cairn.ErrUnavailable)

// linksWhere returns the working links that meet a condition. p.mu is held.
func (p *Primary) linksWhere(isMet func(*link) bool) []*link {
	return slices.DeleteFunc(slices.Clone(p.links), func(l *link) bool { return l.isBroken || !isMet(l) })
}

// query sends a message, and waits for its answer. A mirror that takes too long loses its link,
// because requests of hosts wait.
func (l *link) query(m message) ([]byte, error) {
	timeout := patientTimeouts * l.p.r.cfg.Timeout
	switch m.kind {
	case kindUncertain: // No host waits, and the mirror may have many copies to write first.
		timeout = syncTimeouts * l.p.r.cfg.Timeout
	case kindBookmarks, kindChanges, kindQueue:
		timeout = slowTimeouts * l.p.r.cfg.Timeout
	}
	l.queries <- struct{}{}
	defer func() { <-l.queries }()
	defer time.AfterFunc(timeout, func() { l.fail(fmt.Errorf("did not respond within %s", timeout)) }).Stop()
	payload, err := l.ask(m)()
	if err != nil {
		return nil, fmt.Errorf("%w: %s", errNoResponse, err.Error())
	}
	return payload, nil
}

// ask sends a numbered message, whose answer need not follow the order of the stream.
func (l *link) ask(m message) (wait func() ([]byte, error)) {
	answer := make(chan []byte, 1)
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	l.asked++
	m.era, l.answers[l.asked] = l.asked, answer
	l.enqueue(&m)
	return func() ([]byte, error) {
		select {
		case payload := <-answer:
			return payload, nil
		case <-l.ctx.Done():
			return nil, fmt.Errorf("mirror %s: %w", l.peer.Replica, context.Cause(l.ctx))
		}
	}
}

type answer struct {
	payload []byte
	err     error
}

func (p *Primary) queryAll(links []*link, m message) []answer {
	answers := make([]answer, len(links))
	var queries sync.WaitGroup
	for i, l := range links {
		queries.Go(func() { answers[i].payload, answers[i].err = l.query(m) })
	}
	queries.Wait()
	return answers
}

const encodedBlockSize = 1 + 2*checksum.SumSize

func encodeBlocks(blocks []checksum.Block) (payload []byte) {
	for _, b := range blocks {
		payload = checksum.AppendSums(append(payload, byte(b.State)), b.Actual, b.Expected)
	}
	return payload
}

func parseBlocks(b []byte) (blocks []checksum.Block) {
	for ; len(b) >= encodedBlockSize; b = b[encodedBlockSize:] {
		sums := checksum.ParseSums(b[1:encodedBlockSize])
		blocks = append(blocks, checksum.Block{State: checksum.State(b[0]), Actual: sums[0], Expected: sums[1]})
	}
	return blocks
}

// handleQuery starts a query in the order of the stream, and continues beside it, so that it delays
// no write. The primary holds off writes to the range meanwhile.
func (f *follower) handleQuery(ctx context.Context, m message) error {
	isSmall := m.kind == kindHole || m.kind == kindChanges || m.Len() <= maxCompareSize || (m.kind == kindExtents || m.kind == kindDigest) && m.Len() <= sumsWindow
	if m.Start < 0 || m.Len() < 0 || !isSmall || m.Range != checksum.WholeBlocks(m.Range) || m.kind == kindFind && len(m.payload) < blockCount(m.Range)*checksum.SumSize {
		return protocolError("message %d cannot cover %d to %d", m.kind, m.Start, m.End)
	}
	m.payload = slices.Clone(m.payload)
	f.background.Go(func() {
		payload, err := f.answerQuery(ctx, &m)
		if err != nil && ctx.Err() == nil {
			f.cfg.Logger.Warn("mirror: cannot check a range for the primary", "offset", m.Start, "error", err)
		}
		// The receiving side of the session notices a broken stream.
		_ = f.send(message{kind: kindAnswer, era: m.era, payload: payload})
	})
	return nil
}

func (r *Replica) answerQuery(ctx context.Context, m *message) (payload []byte, err error) {
	switch m.kind {
	case kindUncertain:
		if !r.data.HasSums() {
			return nil, nil
		}
		uncertain, isBuilding := r.data.Uncertain()
		if isBuilding {
			return block.EncodeRanges([]byte{1}, uncertain), nil
		}
		return block.EncodeRanges([]byte{hasAllMarks}, uncertain), nil
	case kindBookmarks, kindChanges:
		return r.answerFromRecord(ctx, m)
	case kindCheckpoint:
		if r.checkpoint(ctx) != nil {
			return nil, r.syncOrEndSession()
		}
		return nil, nil
	case kindQueue:
		return r.answerTicket(m)
	case kindHole:
		return block.EncodeRanges(nil, []drivers.Range{leadingHole(ctx, r.data, m.Range)}), nil
	case kindFind:
		data, size := make([]byte, m.Len()), blockCount(m.Range)*checksum.SumSize
		r.find(ctx, cairn.SnapshotID(m.payload[size:]), checksum.ParseSums(m.payload[:size]), data, m.Start)
		return data, nil
	}
	from, err := r.openSource(ctx, cairn.SnapshotID(m.payload))
	if err != nil {
		return nil, err
	}
	if m.kind == kindDigest {
		return digestSums(ctx, from, m.Range), from.Close()
	}
	if m.kind == kindExtents {
		if payload = []byte{1}; from.IsMislabeled(from.id) {
			payload[0] = hasWrongLabel
		}
		if stored := (drivers.Range{Start: m.Start, End: min(m.End, from.Size())}); stored.Len() > 0 {
			payload = block.EncodeRanges(payload, extentsOrAll(ctx, from, stored))
		}
		return payload, from.Close()
	}
	blocks, err := from.Inspect(ctx, make([]byte, m.Len()), m.Start)
	return encodeBlocks(blocks), errors.Join(err, from.Close())
}

// leadingHole returns the whole blocks at the start of a range that have no data.
func leadingHole(ctx context.Context, from block.Reader, r drivers.Range) drivers.Range {
	// The windows grow, so that data nearby is found without listing all that follows.
	for at, size := r.Start, int64(maxCompareSize); at < min(r.End, from.Size()); at, size = at+size, min(2*size, sumsWindow) {
		if data := extentsOrAll(ctx, from, drivers.Range{Start: at, End: min(at+size, r.End, from.Size())}); len(data) > 0 {
			r.End = checksum.WholeBlocks(data[0]).Start
		}
	}
	return r
}

// find searches the live volume and the snapshots, beginning with a likely one, for blocks with the
// wanted sums at the same offsets. It copies each to data, and replaces its sum by None. A version
// that cannot be read has no match.
func (r *Replica) find(ctx context.Context, likely cairn.SnapshotID, wanted []checksum.Sum, data []byte, offset int64) {
	if !isAnyWanted(wanted) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, patientTimeouts*r.cfg.Timeout/2)
	defer cancel()
	version := make([]byte, len(data))
	search := func(id cairn.SnapshotID) {
		if from, err := r.openSource(ctx, id); err == nil {
			_, _ = from.Inspect(ctx, version, offset)
			takeMatching(wanted, data, version)
			_ = from.Close()
		}
	}
	if search(likely); !isAnyWanted(wanted) {
		return
	}
	ids, _ := r.cfg.Store.Snapshots(ctx)
	for _, id := range slices.Backward(append(ids, "")) {
		if id != likely && isAnyWanted(wanted) && ctx.Err() == nil {
			search(id)
		}
	}
}

func isAnyWanted(sums []checksum.Sum) bool {
	return slices.ContainsFunc(sums, func(sum checksum.Sum) bool { return sum != checksum.None })
}

func takeMatching(wanted []checksum.Sum, to, from []byte) {
	for i, sum := range wanted {
		if candidate := from[i*blockSize:][:blockSize]; sum != checksum.None && checksum.Of(candidate) == sum {
			copy(to[i*blockSize:], candidate)
			wanted[i] = checksum.None
		}
	}
}

// applyVerdict handles the messages that have no answer. An error ends the stream.
func (f *follower) applyVerdict(ctx context.Context, m *message) error {
	size := blockCount(m.Range) * checksum.SumSize
	if m.kind == kindRepair {
		size = int(m.Len())
	}
	stored := drivers.Range{Start: m.Start, End: min(m.End, f.data.Size())}
	isZeros := m.kind == kindConfirm && len(m.payload) == 0
	if !f.contains(stored) || m.Range != checksum.WholeBlocks(m.Range) || len(m.payload) != size && !isZeros {
		return protocolError("message %d from %d to %d has %d bytes", m.kind, m.Start, m.End, len(m.payload))
	}
	ctx = context.WithoutCancel(ctx)
	switch {
	case m.kind == kindRepair:
		f.reportRepair(m.Range, f.data.Repair(ctx, m.payload, m.Start))
	case m.kind == kindLost && m.era == 0:
		f.markDamage(ctx, m)
	case m.kind == kindLost && !f.data.HasSums():
		return errors.New("has no checksums, so it cannot record that blocks are lost")
	case m.kind == kindLost:
		if err := f.stamps.stamp(m.era, stored); err != nil {
			return err
		}
		end, err := f.log.Announce(ctx, stored)
		defer end()
		if err != nil {
			return err
		}
		f.data.Changes().Add(stored)
		return f.data.SetSums(ctx, m.Start, checksum.ParseSums(m.payload)...)
	case f.data.HasSums():
		if err := f.data.Confirm(ctx, m.Range, checksum.ParseSums(m.payload)); err != nil {
			f.cfg.Logger.Warn("mirror: cannot confirm checksums; they stay uncertain", "offset", m.Start, "error", err)
		}
	}
	return nil
}

// markDamage marks blocks that all members have lost. A failure leaves the replica no worse than
// before, so it stays a member. A replica without sums gets the marks with its first ones.
func (f *follower) markDamage(ctx context.Context, m *message) {
	if !f.data.HasSums() {
		return
	}
	if err := f.data.SetSums(ctx, m.Start, checksum.ParseSums(m.payload)...); err != nil {
		f.logDamage("mirror: cannot store the marks of lost blocks; they stay in memory", "error", err)
	}
}
