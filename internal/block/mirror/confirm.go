package mirror

import (
	"cmp"
	"errors"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file makes uncertain sums certain, in the background. The primary confirms its own by a vote
// of the members. A mirror gets the primary's, so no data is read for it.

// sumsWindow is the most data whose sums are sent, or whose holes are searched, under one lock.
const sumsWindow = 256 << 20

var (
	errConfirming = errors.New("checksums are being computed")
	errNoSums     = errors.New("a mirror has no checksums yet")
)

// confirmSums runs until the primary stops.
func (p *Primary) confirmSums() {
	for pause := time.Duration(0); p.ctx.Err() == nil; {
		var retry <-chan time.Time
		if err := p.confirmAll(); err == nil {
			pause = 0
		} else {
			if pause == eraDuration/2 {
				p.r.cfg.Logger.Info("mirror: cannot confirm the checksums now; retrying", "error", err)
			}
			pause = min(max(2*pause, eraDuration/32), eraDuration)
			retry = time.After(pause)
		}
		select {
		case <-p.r.hasUncertainSums:
		case <-retry:
		case <-p.ctx.Done():
		}
	}
}

func (p *Primary) confirmAll() (failure error) {
	if !p.r.data.HasSums() {
		return nil
	}
	defer p.isConfirming.Store(false)
	uncertain, _ := p.r.data.Uncertain()
	if failure = p.confirmRanges(uncertain); failure != nil && !errors.Is(failure, cairn.ErrCorrupt) {
		return failure
	}
	p.mu.Lock()
	members := p.linksWhere((*link).isEqual)
	p.mu.Unlock()
	var unknown block.Ranges
	var shareErr error
	for _, l := range members {
		omitted, err := l.shareSums(p.r.live())
		unknown, shareErr = block.Union(unknown, omitted), cmp.Or(shareErr, err)
	}
	if shareErr != nil { // A member that still lacks the marks would win the vote with its old data.
		return shareErr
	}
	return cmp.Or(p.confirmRanges(unknown), failure)
}

// confirmRanges confirms sums by a vote. Its error is cairn.ErrCorrupt if it has only skipped blocks.
func (p *Primary) confirmRanges(ranges block.Ranges) (failure error) {
	for _, rest := range ranges {
		for p.isConfirming.Store(true); rest.Len() > 0; {
			end, err := p.confirmStep(rest)
			if end == rest.Start {
				return err
			}
			rest.Start, failure = end, cmp.Or(failure, err)
		}
	}
	return failure
}

// confirmStep confirms the start of a range, and returns where to continue. It skips blocks that no
// member can read.
func (p *Primary) confirmStep(r drivers.Range) (end int64, err error) {
	r.End = min(r.End, r.Start+p.r.cfg.sumsWindow)
	p.mu.Lock()
	members, err := p.comparableMembers()
	p.mu.Unlock()
	if err != nil {
		return r.Start, err
	}
	if end, err = p.confirmHole(members, r); end > r.Start || err != nil {
		return end, err
	}
	r.End = min(r.End, r.Start+p.r.cfg.compareStep)
	if pace := p.r.cfg.PaceScrub; pace != nil {
		if err := pace(p.ctx, int(r.Len())); err != nil {
			return r.Start, err
		}
	}
	o := &op{kind: opRead, Range: r}
	if err := p.begin(p.ctx, o, nil); err != nil {
		return r.Start, err
	}
	defer p.release(o)
	err = (&resolution{p: p, from: p.r.live(), Range: r, data: make([]byte, r.Len()), lost: make(lostBlocks), isConfirming: true}).run()
	if err != nil && !errors.Is(err, cairn.ErrCorrupt) {
		return r.Start, err
	}
	signal(p.hasWrites) // The end of the era stores the progress.
	return r.End, err
}

// confirmHole confirms the hole that all members have at the start of a range, and returns its end.
func (p *Primary) confirmHole(members []*link, r drivers.Range) (end int64, err error) {
	if r = leadingHole(p.ctx, p.r.data, r); r.Len() == 0 {
		return r.Start, nil
	}
	o := &op{kind: opRead, Range: r}
	if err := p.begin(p.ctx, o, nil); err != nil {
		return r.Start, err
	}
	defer p.release(o)
	unlock, err := p.resolving.lock(p.ctx, r)
	if err != nil {
		return r.Start, ErrStopped
	}
	defer unlock()
	r = leadingHole(p.ctx, p.r.data, r)
	for _, a := range p.queryAll(members, message{kind: kindHole, Range: r}) {
		hole := block.DecodeRanges(a.payload)
		if len(hole) != 1 {
			return r.Start, errNoResponse
		}
		r.End = min(r.End, hole[0].End)
	}
	if err := p.r.data.Confirm(p.ctx, r, nil); err != nil {
		return r.Start, err
	}
	signal(p.hasWrites)
	return r.End, nil
}

// shareSums replaces a mirror's uncertain sums by the certain ones of a source that it equals. It omits
// and returns the lost blocks whose sums the source does not know, because the mirror may have them.
// A mirror with new sums gets those too, or its old data would pass for a good copy.
func (l *link) shareSums(from *source) (unknown block.Ranges, err error) {
	if !from.HasSums() {
		return nil, nil
	}
	reply, err := l.query(message{kind: kindUncertain})
	if len(reply) == 0 {
		return nil, cmp.Or(err, errNoSums)
	}
	own, _ := from.Uncertain()
	size, window := min(from.Size(), l.p.Size()), l.p.r.cfg.sumsWindow
	wanted := block.Union(block.DecodeRanges(reply[1:])).Within(checksum.WholeBlocks(drivers.Range{End: size})).Without(own)
	var unacknowledged int64
	for r := range wanted.Pieces(window) {
		omitted, err := l.sendSums(from, r, reply[0] != hasAllMarks)
		if err != nil {
			return nil, err
		}
		unknown = append(unknown, omitted...)
		// Wait for the mirror, so that writes do not queue behind many sums.
		if unacknowledged += r.Len(); unacknowledged >= window {
			if _, err := l.query(message{kind: kindHole}); err != nil {
				return nil, err
			}
			unacknowledged = 0
		}
	}
	return unknown, nil
}

func (l *link) sendSums(from *source, r drivers.Range, needsMarks bool) (omitted block.Ranges, err error) {
	p, o := l.p, &op{kind: opCopy, isInternal: true}
	if from.id == "" {
		o.Range = r
	}
	if err := p.begin(l.ctx, o, nil); err != nil {
		return nil, err
	}
	defer p.release(o)
	sums, err := from.Sums(l.ctx, r)
	if err != nil {
		return nil, err
	}
	for i, sum := range sums {
		switch at := r.Start + int64(i)*blockSize; {
		case sum&^checksum.Lost != checksum.None:
		case needsMarks:
			sums[i] |= checksum.Lost // Only a mark is certain after a crash.
		default:
			omitted = block.AppendRange(omitted, drivers.Range{Start: at, End: at + blockSize})
		}
	}
	encoded := checksum.AppendSums(nil, sums...)
	p.mu.Lock()
	defer p.mu.Unlock()
	if from.id == "" && !l.isLive { // It has missed the writes since a new snapshot.
		return nil, errCatchingUp
	}
	for _, part := range (block.Ranges{r}).Without(omitted) {
		m := &message{kind: kindConfirm, Range: part}
		if sums != nil {
			m.payload = encoded[(part.Start-r.Start)/blockSize*checksum.SumSize:][:blockCount(part)*checksum.SumSize]
		}
		l.enqueue(m)
	}
	signal(p.hasWrites)
	return omitted, nil
}
