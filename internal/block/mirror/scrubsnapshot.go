package mirror

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	// A step covers a window of several pieces, because some pools are slow to open a snapshot.
	piecesPerWindow = 16
	snapshotWindow  = piecesPerWindow * ScrubStepSize
	// maxSkippedPieces limits the search for the next piece to read.
	maxSkippedPieces = 1024
)

// SnapshotScrub specifies what to read of a snapshot.
type SnapshotScrub struct {
	ID cairn.SnapshotID
	// Base, if set, is a snapshot without damage. A piece with the same sums in both is skipped,
	// because the pool stores it once.
	Base cairn.SnapshotID
	// A piece that was rewritten with the same data is stored twice. So every Period-th window is
	// read anyway, starting with number Phase. A Period of 0 turns that off.
	Period, Phase int64
}

// snapshotReply answers kindScrubSnapshot. Its request has a SnapshotScrub and a newline. If good
// data follows, the replica repairs its copy, and otherwise it checks it.
type snapshotReply struct {
	Failure string
	// Next is the first offset that may need to be read.
	Next int64
	// IsUncertain is set if sums are missing, so that only the Digests of the pieces show damage.
	IsUncertain bool
	Digests     [piecesPerWindow]uint64
	Damaged     block.Ranges
	Repaired    int64
}

// UnreadableSnapshotError means that a replica cannot open or check its copy of a snapshot.
type UnreadableSnapshotError struct {
	error
	Replica cairn.ReplicaID // empty for the primary
}

func (e UnreadableSnapshotError) Unwrap() error { return e.error }

// ScrubSnapshot is like Scrub for a snapshot. It includes asynchronous standbys that have the
// snapshot. The primary must have checksums.
func (p *Primary) ScrubSnapshot(ctx context.Context, spec SnapshotScrub, offset int64) (ScrubStep, error) {
	if !p.r.data.HasSums() {
		return ScrubStep{}, errConfirming
	}
	return p.runScrubStep(ctx, 0, func(s *scrub) error {
		from, err := p.r.openSource(p.ctx, spec.ID)
		if err != nil {
			return UnreadableSnapshotError{error: fmt.Errorf("snapshot %s: %w", spec.ID, err)}
		}
		from.isScrubbed = true
		p.mu.Lock()
		s.voters = append([]*link{nil}, p.linksWhere(func(l *link) bool { return slices.Contains(l.state.Snapshots, spec.ID) })...)
		p.mu.Unlock()
		return errors.Join((&snapshotStep{s, spec, from}).scrubWindow(offset-offset%snapshotWindow), from.Close())
	})
}

type snapshotStep struct {
	*scrub
	spec SnapshotScrub
	from *source
}

func (s *snapshotStep) newRequest(r drivers.Range, good []byte) message {
	text, _ := json.Marshal(s.spec) // It has only strings and numbers.
	return message{kind: kindScrubSnapshot, Range: r, payload: append(append(text, '\n'), good...)}
}

func (s *snapshotStep) parseReply(voter *link, payload []byte) (reply snapshotReply, err error) {
	if err = json.Unmarshal(payload, &reply); err == nil && reply.Failure != "" {
		err = UnreadableSnapshotError{fmt.Errorf("snapshot %s of replica %s: %s", s.spec.ID, voterName(voter), reply.Failure), voterID(voter)}
	}
	return reply, err
}

func (s *snapshotStep) scrubWindow(start int64) error {
	window := checksum.WholeBlocks(drivers.Range{Start: start, End: max(start, min(start+snapshotWindow, s.from.Size()))})
	payloads, err := s.askAll(s.newRequest(window, nil))
	if err != nil {
		return err
	}
	replies, next := make([]snapshotReply, len(payloads)), s.from.Size()
	for i, payload := range payloads {
		if replies[i], err = s.parseReply(s.voters[i], payload); err != nil {
			return err
		}
		next = min(next, replies[i].Next)
	}
	s.result.Damaged = make(map[cairn.ReplicaID][]drivers.Range)
	step := s.p.r.cfg.scrubStep
	certain := slices.DeleteFunc(slices.Clone(replies), func(r snapshotReply) bool { return r.IsUncertain })
	for piece := range (block.Ranges{window}).Pieces(step) {
		n := (piece.Start - start) / step
		differ := func(among []snapshotReply) bool {
			return slices.ContainsFunc(among, func(r snapshotReply) bool { return r.Digests[n] != among[0].Digests[n] })
		}
		var suspects []*link
		for i, reply := range replies {
			if len(reply.Damaged.Within(piece)) > 0 || reply.IsUncertain && differ(replies) || differ(certain) {
				suspects = append(suspects, s.voters[i])
			}
		}
		if err := s.repairPiece(piece, suspects); err != nil {
			return err
		}
	}
	s.result.Next = max(next, start+snapshotWindow)
	s.result.IsLast = s.result.Next >= s.from.Size()
	return nil
}

func (s *snapshotStep) repairPiece(piece drivers.Range, suspects []*link) error {
	if len(suspects) == 0 {
		return nil
	}
	good := make([]byte, piece.Len())
	lost, err := s.readGood(piece, good)
	if err != nil {
		return err
	}
	s.result.Unrepaired = block.Union(s.result.Unrepaired, lost)
	for _, voter := range suspects {
		payload, err := s.ask(voter, s.newRequest(piece, good))()
		if err != nil {
			return err
		}
		reply, err := s.parseReply(voter, payload)
		if err != nil {
			return err
		}
		id := voterID(voter)
		if reply.Repaired > 0 {
			s.result.Repaired[id] += reply.Repaired
		}
		if damaged := reply.Damaged.Without(lost); len(damaged) > 0 {
			s.result.Damaged[id] = block.Union(s.result.Damaged[id], damaged)
		}
	}
	return nil
}

// readGood fills data, and returns the blocks that have no copy that is known to be good.
func (s *snapshotStep) readGood(r drivers.Range, data []byte) (lost block.Ranges, err error) {
	found := &resolution{p: s.p, from: s.from, Range: r, data: data, lost: make(lostBlocks), doubtsSums: true}
	if err := found.run(); err != nil && (!errors.Is(err, cairn.ErrCorrupt) || found.verdicts == nil) {
		return nil, err
	}
	return found.runs(func(i int) bool { return found.isLost(i) || found.verdicts[i].isDisputed }), nil
}

// serveSnapshotScrub returns the failures of the pool in the reply, so that they eject no mirror.
func (r *Replica) serveSnapshotScrub(ctx context.Context, m *message) ([]byte, error) {
	var spec SnapshotScrub
	text, good, _ := bytes.Cut(m.payload, []byte{'\n'})
	isValid := m.Start >= 0 && m.Len() >= 0 && m.Len() <= snapshotWindow && m.Range == checksum.WholeBlocks(m.Range)
	if json.Unmarshal(text, &spec) != nil || spec.ID == "" || !isValid || len(good) > 0 && int64(len(good)) != m.Len() {
		return nil, protocolError("cannot scrub a snapshot from %d to %d", m.Start, m.End)
	}
	var reply snapshotReply
	from, err := r.openSource(ctx, spec.ID)
	if err == nil {
		if len(good) > 0 {
			err = reply.repair(ctx, from, good, m.Start)
		} else {
			err = reply.check(ctx, from, spec, m.Range)
		}
		err = errors.Join(err, from.Close())
	}
	if err != nil {
		reply.Failure = err.Error()
	}
	return json.Marshal(reply)
}

func (s *source) inspectPaced(ctx context.Context, size, offset int64) ([]checksum.Block, error) {
	if pace := s.replica.cfg.PaceScrub; pace != nil {
		if err := pace(ctx, int(size)); err != nil {
			return nil, err
		}
	}
	return s.Inspect(ctx, make([]byte, size), offset)
}

func (reply *snapshotReply) repair(ctx context.Context, from *source, good []byte, offset int64) error {
	blocks, err := from.inspectPaced(ctx, int64(len(good)), offset)
	for i, isRepaired := range from.replica.storeSpares(ctx, blocks, good, offset) {
		if at := offset + int64(i)*blockSize; isRepaired {
			reply.Repaired += blockSize
		} else if blocks[i].State < checksum.Unknown || blocks[i].Actual != checksum.Of(good[i*blockSize:][:blockSize]) {
			reply.Damaged = block.AppendRange(reply.Damaged, drivers.Range{Start: at, End: at + blockSize})
		}
	}
	return err
}

func (reply *snapshotReply) check(ctx context.Context, from *source, spec SnapshotScrub, window drivers.Range) error {
	var base *source
	if spec.Base != "" {
		if base, _ = from.replica.openSource(ctx, spec.Base); base != nil { // Without it, all is read.
			defer base.Close()
		}
	}
	uncertain, _ := from.Uncertain()
	reply.IsUncertain = len(uncertain.Within(window)) > 0
	step := from.replica.cfg.scrubStep
	for at := window.Start; ; at = reply.Next + step {
		if reply.Next = spec.findPiece(ctx, from, base, at); reply.Next >= min(window.End, from.Size()) {
			return nil
		}
		piece := drivers.Range{Start: reply.Next, End: min(window.End, reply.Next+step)}
		blocks, err := from.inspectPaced(ctx, piece.Len(), piece.Start)
		if err != nil {
			return err
		}
		var sums []byte
		for _, b := range blocks {
			if sums = checksum.AppendSums(sums, b.Actual); b.State < checksum.Unknown {
				reply.Damaged = block.AppendRange(reply.Damaged, piece)
			}
		}
		if slices.Max(sums) != 0 { // Zeros equal a hole.
			reply.Digests[(piece.Start-window.Start)/step] = xxhash.Sum64(sums)
		}
	}
}

// findPiece returns the start of the first piece from an offset that may need to be read.
func (spec SnapshotScrub) findPiece(ctx context.Context, from, base *source, at int64) int64 {
	limit, step := min(from.Size(), at+maxSkippedHole), from.replica.cfg.scrubStep
	for range maxSkippedPieces {
		next := leadingHole(ctx, from.Reader, drivers.Range{Start: at, End: limit}).End
		if next >= limit {
			return max(at, limit)
		}
		at = max(at, next-next%step)
		piece := checksum.WholeBlocks(drivers.Range{Start: at, End: min(at+step, from.Size())})
		if base == nil || piece.End > base.Size() || spec.Period > 0 && at/snapshotWindow%spec.Period == spec.Phase {
			break
		}
		own, ownErr := from.Sums(ctx, piece)
		if older, err := base.Sums(ctx, piece); ownErr != nil || err != nil || !slices.Equal(own, older) {
			break
		}
		at += step
	}
	return at
}
