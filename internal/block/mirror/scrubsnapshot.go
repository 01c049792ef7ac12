package mirror

import (
	"bytes"
	"cmp"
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
	// A step covers a window of several pieces.
	piecesPerWindow = 16
	snapshotWindow  = piecesPerWindow * ScrubStepSize
	// maxSkippedPieces limits the search for the next piece to read.
	maxSkippedPieces = 1024
)

// SnapshotScrub specifies what to read of a snapshot.
type SnapshotScrub struct {
	ID cairn.SnapshotID
	// Base, if set, is a snapshot that the scrub has read. What both share is skipped.
	Base cairn.SnapshotID
	// SkipsLive is set if the scrub has found no damage in the live volume. What that shares is skipped.
	SkipsLive bool
	// IsSuspect is set after any damage. The whole piece around each change is then read.
	IsSuspect bool
	// Damaged is read anyway. It covers the known damage of both snapshots.
	Damaged drivers.Range
	// Sample is read too, because pools store some unchanged data twice.
	Sample Sample
	// Without a record of changes, a piece with the sums of Base counts as shared, except in every
	// Period-th window from number Phase. A Period of 0 turns that off.
	Period, Phase int64
}

// snapshotReply answers kindScrubSnapshot. Its request has a scrubRequest and a newline. If good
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
	// Unrecorded has the blocks that differ from the base without a recorded change.
	Unrecorded block.Ranges `json:",omitempty"`
	// Lost has the blocks that the pool lacks. Spares serve reads of them, but no revert or clone.
	Lost block.Ranges `json:",omitempty"`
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
		step := &snapshotStep{scrub: s, spec: spec, members: s.voters}
		if err := p.r.withPlan(p.ctx, spec, func(_ context.Context, plan *snapshotPlan) (bool, error) {
			s.size = plan.from.Size()
			return false, nil
		}); err != nil {
			return step.unreadable(err)
		}
		p.mu.Lock()
		s.voters = append([]*link{nil}, p.linksWhere(func(l *link) bool { return slices.Contains(l.state.Snapshots, spec.ID) })...)
		p.mu.Unlock()
		err := step.scrubWindow(offset - offset%snapshotWindow)
		if step.from != nil {
			err = errors.Join(err, step.from.Close())
		}
		return err
	})
}

type snapshotStep struct {
	*scrub
	spec    SnapshotScrub
	members []*link // the voters whose live volume a scrub reads
	from    *source // nil until a repair needs it
}

func (s *snapshotStep) unreadable(err error) error {
	return UnreadableSnapshotError{error: fmt.Errorf("snapshot %s: %w", s.spec.ID, err)}
}

func (s *snapshotStep) newRequest(voter *link, request scrubRequest, r drivers.Range, good []byte) message {
	request.SnapshotScrub = s.spec
	request.SkipsLive = request.SkipsLive && slices.Contains(s.members, voter)
	return message{kind: kindScrubSnapshot, Range: r, payload: append(append(s.encode(request), '\n'), good...)}
}

func (s *snapshotStep) parseReply(voter *link, payload []byte) (reply snapshotReply, err error) {
	if err = json.Unmarshal(payload, &reply); err == nil && reply.Failure != "" {
		err = UnreadableSnapshotError{fmt.Errorf("snapshot %s of replica %s: %s", s.spec.ID, voterName(voter), reply.Failure), voterID(voter)}
	}
	return reply, err
}

func (s *snapshotStep) collectReplies(request scrubRequest, window drivers.Range) ([]snapshotReply, error) {
	payloads, err := s.askEach(func(voter *link) message { return s.newRequest(voter, request, window, nil) })
	replies := make([]snapshotReply, len(payloads))
	for i := 0; i < len(payloads) && err == nil; i++ {
		replies[i], err = s.parseReply(s.voters[i], payloads[i])
	}
	return replies, err
}

// completeDigests fetches those of the pieces that only some replicas have skipped. Each follows its own
// record and pool, so that is no sign of damage.
func (s *snapshotStep) completeDigests(replies []snapshotReply, window drivers.Range) error {
	differs := func(r snapshotReply) bool { return r.Digests != replies[0].Digests }
	if s.p.r.data.Changes() == nil || !slices.ContainsFunc(replies, differs) {
		return nil
	}
	stored, err := s.collectReplies(scrubRequest{IsSumsOnly: true}, window)
	for i := range stored {
		for n, digest := range stored[i].Digests {
			replies[i].Digests[n] = cmp.Or(replies[i].Digests[n], digest)
		}
	}
	return err
}

func (s *snapshotStep) scrubWindow(start int64) error {
	window := checksum.WholeBlocks(drivers.Range{Start: start, End: max(start, min(start+snapshotWindow, s.size))})
	replies, err := s.collectReplies(scrubRequest{}, window)
	if err == nil {
		err = s.completeDigests(replies, window)
	}
	if err != nil {
		return err
	}
	s.result.Damaged = make(map[cairn.ReplicaID][]drivers.Range)
	next := s.size
	for i, reply := range replies {
		if next = min(next, reply.Next); len(reply.Unrecorded) > 0 {
			s.result.Damaged[voterID(s.voters[i])] = reply.Unrecorded
		}
	}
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
	for i, reply := range replies {
		if id, lost := voterID(s.voters[i]), reply.Lost.Without(s.result.Unrepaired); len(lost) > 0 {
			s.result.Damaged[id] = block.Union(s.result.Damaged[id], lost)
		}
	}
	s.result.Next = max(next, start+snapshotWindow)
	s.result.IsLast = s.result.Next >= s.size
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
		payload, err := s.ask(voter, s.newRequest(voter, scrubRequest{}, piece, good))()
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
	if s.from == nil {
		if s.from, err = s.p.r.salvageSnapshot(s.p.ctx, s.spec.ID); err != nil {
			return nil, s.unreadable(err)
		}
		s.from.isScrubbed = true
	}
	found := &resolution{p: s.p, from: s.from, Range: r, data: data, lost: make(lostBlocks), doubtsSums: true}
	if err := found.run(); err != nil && (!errors.Is(err, cairn.ErrCorrupt) || found.verdicts == nil) {
		return nil, err
	}
	return found.runs(func(i int) bool { return found.isLost(i) || found.verdicts[i].isDisputed }), nil
}

// serveSnapshotScrub returns the failures of the pool in the reply, so that they eject no mirror.
func (r *Replica) serveSnapshotScrub(ctx context.Context, m *message) ([]byte, error) {
	var request scrubRequest
	text, good, _ := bytes.Cut(m.payload, []byte{'\n'})
	isValid := m.Start >= 0 && m.Len() >= 0 && m.Len() <= snapshotWindow && m.Range == checksum.WholeBlocks(m.Range)
	if json.Unmarshal(text, &request) != nil || request.ID == "" || !isValid || len(good) > 0 && int64(len(good)) != m.Len() {
		return nil, protocolError("cannot scrub a snapshot from %d to %d", m.Start, m.End)
	}
	var reply snapshotReply
	if err := r.withPlan(ctx, request.SnapshotScrub, func(ctx context.Context, plan *snapshotPlan) (isLast bool, err error) {
		switch {
		case len(good) > 0:
			err = reply.repair(ctx, &request, plan.from, good, m.Start)
		case request.IsSumsOnly:
			for piece := range (block.Ranges{m.Range}).Within(drivers.Range{End: plan.end()}).Pieces(plan.step) {
				sums, _ := storedSums(ctx, plan.from, piece) // The check has read a piece without certain sums.
				reply.Digests[(piece.Start-m.Start)/plan.step] = digestPiece(sums)
			}
		default:
			err = reply.check(ctx, &request, plan, m.Range)
		}
		return m.Start-m.Start%snapshotWindow+snapshotWindow >= plan.end(), err
	}); err != nil {
		reply.Failure = err.Error()
	}
	return json.Marshal(reply)
}

func (s *source) inspectPaced(ctx context.Context, request *scrubRequest, size, offset int64) ([]checksum.Block, error) {
	if err := s.replica.paceScrub(ctx, request, size); err != nil {
		return nil, err
	}
	return s.Inspect(ctx, make([]byte, size), offset)
}

func (reply *snapshotReply) repair(ctx context.Context, request *scrubRequest, from *source, good []byte, offset int64) error {
	if from.isSalvaged {
		reply.Damaged = block.Ranges{{Start: offset, End: offset + int64(len(good))}}
		return nil
	}
	blocks, err := from.inspectPaced(ctx, request, int64(len(good)), offset)
	for i, isRepaired := range from.replica.storeSpares(ctx, blocks, good, offset) {
		if at := offset + int64(i)*blockSize; isRepaired {
			reply.Repaired += blockSize
		} else if blocks[i].State < checksum.Unknown || blocks[i].Actual != checksum.Of(good[i*blockSize:][:blockSize]) {
			reply.Damaged = block.AppendRange(reply.Damaged, drivers.Range{Start: at, End: at + blockSize})
			from.replica.logDamage("mirror: a scrub cannot repair a block of a snapshot", "snapshot", from.id, "offset", at,
				"why", explainNoSpare(blocks[i], checksum.Of(good[i*blockSize:][:blockSize])))
		}
	}
	return err
}

// explainNoSpare returns why a spare with the sum good does not replace a block.
func explainNoSpare(b checksum.Block, good checksum.Sum) string {
	switch {
	case b.State == checksum.Unknown || b.State == checksum.Plausible:
		return "its checksum was uncertain when the snapshot was taken"
	case b.Expected == checksum.None:
		return "its checksum is lost too"
	case b.Expected != good:
		return "no replica has sent data that matches its checksum"
	}
	return "the replica cannot store a spare"
}

func (reply *snapshotReply) check(ctx context.Context, request *scrubRequest, plan *snapshotPlan, window drivers.Range) (err error) {
	uncertain, _ := plan.from.Uncertain()
	reply.IsUncertain = len(uncertain.Within(window)) > 0
	for at := window.Start; ; at = reply.Next + plan.step {
		if reply.Next, err = plan.findPiece(ctx, at, window.End); err != nil || reply.Next >= min(window.End, plan.end()) {
			return err
		}
		piece := drivers.Range{Start: reply.Next, End: min(window.End, reply.Next+plan.step)}
		sums, err := reply.checkPiece(ctx, request, plan, piece)
		if err != nil {
			return err
		}
		reply.Digests[(piece.Start-window.Start)/plan.step] = digestPiece(sums)
	}
}

// checkPiece returns the actual sums of the blocks that it has read, and the stored ones of the others.
func (reply *snapshotReply) checkPiece(ctx context.Context, request *scrubRequest, plan *snapshotPlan, piece drivers.Range) ([]checksum.Sum, error) {
	parts := block.Ranges{piece}
	sums, err := storedSums(ctx, plan.from, piece)
	if err == nil && piece.End <= plan.end() {
		unrecorded := plan.findUnrecorded(ctx, piece, sums)
		if r := plan.from.replica; len(unrecorded) > 0 {
			r.logDamage("mirror: two snapshots differ without a recorded change; this is damage or a bug", "snapshot", plan.spec.ID, "previous", plan.spec.Base, "offset", unrecorded[0].Start)
			r.data.Changes().Add(unrecorded...) // Catching up must not rely on these entries.
			reply.Unrecorded = block.Union(reply.Unrecorded, unrecorded)
		}
		parts = block.Union(plan.blocksOf(ctx, piece), unrecorded)
	}
	// The reads below fail too if the pool cannot tell, and must go on to repair what they can.
	if lost, err := plan.findLost(parts); err == nil {
		reply.Lost = block.Union(reply.Lost, lost)
	}
	for _, part := range parts {
		blocks, err := plan.from.inspectPaced(ctx, request, part.Len(), part.Start)
		if err != nil {
			return nil, err
		}
		for i, b := range blocks {
			if sums[int((part.Start-piece.Start)/blockSize)+i] = b.Actual; b.State < checksum.Unknown {
				reply.Damaged = block.AppendRange(reply.Damaged, piece)
			}
		}
	}
	return sums, nil
}

func digestPiece(sums []checksum.Sum) uint64 {
	if slices.Max(sums) == 0 { // Zeros equal a hole.
		return 0
	}
	return xxhash.Sum64(checksum.AppendSums(nil, sums...))
}
