package mirror

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	// ScrubStepSize is the most that a member reads for one request of a scrub.
	ScrubStepSize = 1 << 20
	// scrubAttempts is how often a block is read if hosts keep writing it meanwhile.
	scrubAttempts = 3
)

// ScrubStep is the result of one call of Scrub.
type ScrubStep struct {
	// Next is the offset for the next call, and IsLast is set if that is the end of the volume.
	Next   int64
	IsLast bool
	// Copies is the number of replicas that were compared.
	Copies int
	// Repaired has the bytes that were durably rewritten on each replica. The primary's key is "".
	Repaired map[cairn.ReplicaID]int64
	// Unrepaired lists the blocks that have no majority, or that could not be rewritten, in order.
	Unrepaired []drivers.Range
	// Damaged lists the blocks of a snapshot that have a good copy, but stay damaged on a replica.
	Damaged map[cairn.ReplicaID][]drivers.Range
}

var (
	errCatchingUp    = errors.New("a mirror is catching up")
	errTooFewMembers = errors.New("too few replicas are in sync")
	errSlowScrub     = errors.New("a replica's disk has not responded")
)

// Scrub compares up to ScrubStepSize bytes from an offset on the disks of all members, and skips
// the hole that follows on all of them. It repairs a block if most of its good copies are equal.
// After an error only Repaired is valid, and the call can be repeated.
func (p *Primary) Scrub(ctx context.Context, offset int64) (ScrubStep, error) {
	return p.runScrubStep(ctx, offset, (*scrub).run)
}

func (p *Primary) runScrubStep(ctx context.Context, offset int64, run func(*scrub) error) (ScrubStep, error) {
	s, err := p.startScrub(offset)
	if err != nil {
		return ScrubStep{}, err
	}
	// The step outlasts this call if a disk hangs. Until it ends, no other one starts.
	done := make(chan error, 1)
	go func() {
		defer p.work.Done()
		err := run(s)
		p.mu.Lock()
		p.scrub = nil
		p.mu.Unlock()
		done <- err
	}()
	timeout := time.NewTimer(syncTimeouts * p.r.cfg.Timeout)
	defer timeout.Stop()
	select {
	case err := <-done:
		if err != nil {
			return ScrubStep{Repaired: s.result.Repaired}, err
		}
		return s.result, nil
	case <-timeout.C:
		return ScrubStep{}, errSlowScrub
	case <-p.ctx.Done():
		return ScrubStep{}, ErrStopped
	case <-ctx.Done():
		return ScrubStep{}, ctx.Err()
	}
}

// scrub is a step in progress. It holds no lock while the members read. Instead it records which
// blocks hosts write meanwhile, and draws no conclusion about those.
type scrub struct {
	p *Primary
	drivers.Range
	size    int64   // the smallest size of any voter
	voters  []*link // nil stands for the primary
	result  ScrubStep
	damaged []bool // for each block, whether it is left unrepaired
	// readsHoles is set once the members must not infer zeros from their records and sums.
	readsHoles bool

	// The primary's mutex guards this field.
	isWritten []bool // for each block, whether a write was in progress since the attempt began
}

// comparableMembers returns the mirrors to compare with, or why to wait for more. p.mu is held.
func (p *Primary) comparableMembers() (members []*link, err error) {
	for _, l := range p.links {
		switch peer, _ := p.set.peer(l.peer.Replica); {
		case l.isBroken:
		case l.isEqual():
			members = append(members, l)
		case peer.IsAdmissible:
			// It would miss this part of the comparison, and may be about to break a tie.
			return nil, errCatchingUp
		}
	}
	if len(members) == 0 && slices.ContainsFunc(p.set.Peers, func(peer Peer) bool { return !peer.IsAsync }) {
		return nil, errTooFewMembers
	}
	return members, nil
}

func (p *Primary) startScrub(offset int64) (*scrub, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.ctx.Err() != nil:
		return nil, ErrStopped
	case p.scrub != nil:
		return nil, errSlowScrub
	case p.isConfirming.Load():
		return nil, errConfirming // Two copies without sums would outvote a verified one.
	}
	members, err := p.comparableMembers()
	if err != nil {
		return nil, err
	}
	s := &scrub{p: p, size: p.r.cfg.Store.Size(), voters: append([]*link{nil}, members...)}
	for _, l := range members {
		s.size = min(s.size, l.state.Size)
	}
	if s.Start = offset - offset%blockSize; offset >= s.size {
		s.Start = s.size
	}
	s.End = min(s.Start+p.r.cfg.scrubStep, s.size)
	s.isWritten, s.damaged = make([]bool, blockCount(s.Range)), make([]bool, blockCount(s.Range))
	s.result = ScrubStep{Next: s.End, Copies: len(s.voters), Repaired: make(map[cairn.ReplicaID]int64)}
	p.scrub = s
	p.work.Add(1)
	return s, nil
}

// recordWrite notes a change that starts. It accepts a nil scrub. p.mu is held.
func (s *scrub) recordWrite(r drivers.Range) {
	if s == nil {
		return
	}
	for at := max(r.Start-r.Start%blockSize, s.Start); at < min(r.End, s.End); at += blockSize {
		s.isWritten[s.blockAt(at)] = true
	}
}

func (s *scrub) blockAt(offset int64) int { return int((offset - s.Start) / blockSize) }

// span returns the bytes from the first to the last of some sorted blocks.
func (s *scrub) span(blocks ...int) drivers.Range {
	return drivers.Range{Start: s.Start + int64(blocks[0])*blockSize, End: min(s.End, s.Start+int64(blocks[len(blocks)-1]+1)*blockSize)}
}

// compare tries to repair the blocks that are marked as damaged, and updates the marks.
func (s *scrub) compare() (err error) {
	var pending []int
	for block, isDamaged := range s.damaged {
		if isDamaged {
			pending = append(pending, block)
		}
	}
	clear(s.damaged)
	for attempt := 0; attempt < scrubAttempts && len(pending) > 0 && err == nil; attempt++ {
		pending, err = s.attempt(pending)
	}
	return err
}

func (s *scrub) run() error {
	s.damaged = slices.Repeat([]bool{true}, len(s.damaged))
	if err := s.compare(); err != nil {
		return err
	}
	if slices.Contains(s.damaged, true) && s.p.r.data.HasSums() {
		// A snapshot or a standby may have a block that all members lack. A read finds it there, or
		// reports it as lost.
		if err := s.p.Repair(s.p.ctx, make([]byte, s.Len()), s.Start); err != nil && !errors.Is(err, cairn.ErrCorrupt) {
			return err
		}
		if err := s.compare(); err != nil {
			return err
		}
	}
	for block, isDamaged := range s.damaged {
		if isDamaged {
			s.result.Unrepaired = append(s.result.Unrepaired, s.span(block))
		}
	}
	s.result.Unrepaired, s.result.IsLast = normalize(s.result.Unrepaired, s.size), s.result.Next >= s.size
	if s.result.IsLast {
		signal(s.p.r.hasUncertainSums) // Members may have found damage in their sums.
	}
	return nil
}

// attempt compares and repairs blocks. It returns those that differ, but were written meanwhile.
func (s *scrub) attempt(blocks []int) (again []int, err error) {
	s.p.mu.Lock()
	clear(s.isWritten)
	if s.p.Size() > s.size { // A write beyond the old end changes the sum of a partial last block.
		s.recordWrite(drivers.Range{Start: s.size, End: s.p.Size()})
	}
	for _, o := range s.p.ops {
		if o.kind == opWrite && o.isStarted {
			s.recordWrite(o.Range)
		}
	}
	s.p.mu.Unlock()
	hashes, err := s.collectHashes(s.span(blocks...))
	if err != nil {
		return nil, err
	}
	var different []int
	s.p.mu.Lock()
	for _, block := range blocks {
		switch h := hashes[block]; {
		case h[0] != unreadableHash() && !slices.ContainsFunc(h, func(other blockHash) bool { return other != h[0] }):
		case s.isWritten[block]:
			again = append(again, block)
		default:
			different = append(different, block)
		}
	}
	s.p.mu.Unlock()
	if len(different) == 0 {
		return again, nil
	}
	hasZeros := func(block int) bool { return slices.Contains(hashes[block], blockHash{}) }
	if !s.readsHoles && s.p.r.data.HasSums() && slices.ContainsFunc(different, hasZeros) {
		s.readsHoles = true // A copy that was not read must not vote.
		return s.attempt(blocks)
	}
	// A disk that has failed to write back a page has old data, and two of them would outvote the
	// acknowledged write. Such a member fails this sync.
	if _, err := s.askAll(message{kind: kindScrubSync}); err != nil {
		return nil, err
	}
	overwritten, err := s.repairAll(different, hashes)
	return slices.Sorted(slices.Values(append(again, overwritten...))), err
}

// collectHashes returns the hashes of a range by block and voter. If the whole step is a hole on
// all voters, it moves the next step to the end of that hole.
func (s *scrub) collectHashes(r drivers.Range) ([][]blockHash, error) {
	replies, err := s.askAll(message{kind: kindScrubHash, Range: r, payload: s.encode(scrubRequest{ReadsHoles: s.readsHoles})})
	if err != nil {
		return nil, err
	}
	hashes, next := make([][]blockHash, len(s.damaged)), s.size
	for block := range hashes {
		hashes[block] = make([]blockHash, len(s.voters))
	}
	const offsetSize = 8
	for voter, reply := range replies {
		if len(reply) != offsetSize && len(reply) != offsetSize+blockCount(r)*hashSize {
			return nil, protocolError("the hashes of a scrub have %d bytes", len(reply))
		}
		next = min(next, int64(binary.BigEndian.Uint64(reply)))
		for i := range (len(reply) - offsetSize) / hashSize {
			hashes[s.blockAt(r.Start)+i][voter] = blockHash(reply[offsetSize+i*hashSize:])
		}
	}
	s.result.Next = max(s.result.Next, next)
	return hashes, nil
}

// findMajority returns the first voter whose copy equals more than half of the readable ones, or -1.
func findMajority(hashes []blockHash) int {
	counts, readable := make(map[blockHash]int), 0
	for _, hash := range hashes {
		if hash != unreadableHash() {
			counts[hash]++
			readable++
		}
	}
	return slices.IndexFunc(hashes, func(hash blockHash) bool { return 2*counts[hash] > readable })
}

// repairAll repairs the blocks that have a majority, and marks the others as damaged. It returns
// the blocks that it has left because hosts have written them.
func (s *scrub) repairAll(blocks []int, hashes [][]blockHash) (overwritten []int, err error) {
	for voter := range s.voters {
		// sourceOf returns the voter that repairs this one's copy of a block, or -1.
		sourceOf := func(block int) int {
			source := findMajority(hashes[block])
			if source < 0 {
				s.damaged[block] = true
			} else if hashes[block][source] == hashes[block][voter] {
				return -1
			}
			return source
		}
		var repaired int64
		for rest := blocks; len(rest) > 0; {
			source, count := sourceOf(rest[0]), 1
			for count < len(rest) && rest[count] == rest[0]+count && sourceOf(rest[count]) == source {
				count++
			}
			run := rest[:count]
			if rest = rest[count:]; source < 0 {
				continue
			}
			bytes, skipped, err := s.repair(run, hashes, source, voter)
			if err != nil {
				return nil, err
			}
			repaired, overwritten = repaired+bytes, append(overwritten, skipped...)
		}
		if err := s.commitRepairs(s.voters[voter], repaired); err != nil {
			return nil, err
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(overwritten))), nil
}

// repair copies adjacent blocks from one voter to another. It skips the blocks that hosts have
// written since the attempt began.
func (s *scrub) repair(blocks []int, hashes [][]blockHash, source, target int) (repaired int64, skipped []int, err error) {
	p, r := s.p, s.span(blocks...)
	data, err := s.ask(s.voters[source], message{kind: kindScrubRead, Range: r})()
	if err != nil {
		return 0, nil, err
	}
	bytesOf := func(part drivers.Range) []byte { return data[part.Start-r.Start : part.End-r.Start] }
	isVerified := make([]bool, len(s.damaged))
	for _, block := range blocks {
		isVerified[block] = int64(len(data)) == r.Len() && hashBlock(bytesOf(s.span(block))) == hashes[block][source]
	}
	isRefuted, err := s.findRefuted(s.voters[source], data, r, hashes)
	if err != nil {
		return 0, nil, err
	}
	for len(blocks) > 0 {
		var run []int // the first blocks that get the same treatment
		var isWritten bool
		o := &op{kind: opRepair, Range: s.span(blocks...), isInternal: true}
		if err := p.begin(p.ctx, o, func() {
			run, isWritten = blocks, s.isWritten[blocks[0]]
			differs := func(block int) bool {
				return s.isWritten[block] != isWritten || isRefuted[block] != isRefuted[blocks[0]]
			}
			if i := slices.IndexFunc(blocks, differs); i >= 0 {
				run = blocks[:i]
			}
		}); err != nil {
			return 0, nil, err
		}
		part := s.span(run...)
		if blocks = blocks[len(run):]; isWritten {
			p.release(o)
			skipped = append(skipped, run...)
			continue
		}
		if slices.Contains(isVerified[run[0]:][:len(run)], false) {
			p.release(o)
			return 0, nil, fmt.Errorf("bytes %d to %d: a replica cannot read them a second time", part.Start, part.End)
		}
		if isRefuted[run[0]] {
			p.release(o)
			s.markDamaged(run)
			continue
		}
		wait := s.ask(s.voters[target], message{kind: kindScrubWrite, Range: part, payload: bytesOf(part)})
		p.release(o) // The repair is now in the page cache, or in the stream ahead of any newer write.
		failure, err := wait()
		if err != nil {
			return 0, nil, err
		} else if len(failure) == 0 {
			repaired += part.Len()
			continue
		}
		p.r.logDamage("mirror: a scrub cannot repair a range", "copy", voterName(s.voters[target]), "offset", part.Start, "bytes", part.Len(), "error", string(failure))
		s.markDamaged(run)
	}
	return repaired, skipped, nil
}

func (s *scrub) markDamaged(blocks []int) {
	for _, block := range blocks {
		s.damaged[block] = true
	}
}

// findRefuted returns the blocks of a source's data that its own sums do not verify, and that either
// contradict the primary's sums or have no support at all. A replica whose sums are uncertain cannot
// notice its own damage.
func (s *scrub) findRefuted(source *link, data []byte, r drivers.Range, hashes [][]blockHash) (map[int]bool, error) {
	if !s.p.r.data.HasSums() || int64(len(data)) != r.Len() {
		return nil, nil
	}
	own, err := s.p.r.data.Check(s.p.ctx, data, r.Start)
	first, isRefuted := s.blockAt(r.Start), make(map[int]bool)
	for i, b := range own {
		readable := slices.DeleteFunc(slices.Clone(hashes[first+i]), func(h blockHash) bool { return h == unreadableHash() })
		if b.State == checksum.Damaged || b.State == checksum.Unknown && len(readable) == 1 {
			isRefuted[first+i] = true
		}
	}
	if source == nil || len(isRefuted) == 0 {
		return isRefuted, err
	}
	reply, err := source.query(message{kind: kindCheck, Range: checksum.WholeBlocks(r)})
	for i, theirs := range parseBlocks(reply) {
		if i < len(own) && theirs.Expected == own[i].Actual {
			delete(isRefuted, first+i)
		}
	}
	return isRefuted, err
}

// commitRepairs makes a voter's repairs durable, and only then counts them.
func (s *scrub) commitRepairs(voter *link, bytes int64) error {
	if bytes == 0 {
		return nil
	}
	if _, err := s.ask(voter, message{kind: kindScrubSync})(); err != nil {
		return err
	}
	s.result.Repaired[voterID(voter)] += bytes
	s.p.r.logDamage("mirror: a scrub has repaired damaged data", "copy", voterName(voter), "from", s.Start, "to", s.End, "bytes", bytes)
	return nil
}

func voterID(voter *link) cairn.ReplicaID {
	if voter == nil {
		return ""
	}
	return voter.peer.Replica
}

func voterName(voter *link) string { return cmp.Or(string(voterID(voter)), "primary") }

// askAll sends a request to all voters, and waits for all of them even if one fails.
func (s *scrub) askAll(m message) ([][]byte, error) {
	return s.askEach(func(*link) message { return m })
}

func (s *scrub) askEach(requestFor func(*link) message) (replies [][]byte, err error) {
	waits := make([]func() ([]byte, error), len(s.voters))
	for i, voter := range slices.Backward(s.voters) { // The mirrors work while the primary does.
		waits[i] = s.ask(voter, requestFor(voter))
	}
	for _, wait := range waits {
		reply, failure := wait()
		replies, err = append(replies, reply), cmp.Or(err, failure)
	}
	return replies, err
}

// ask performs a request on the primary, or queues it for a mirror. The wait has no timeout, because
// a mirror that is slow only for a scrub must stay a member.
func (s *scrub) ask(voter *link, m message) (wait func() ([]byte, error)) {
	p := s.p
	if voter == nil {
		reply, err := p.r.serveScrub(p.ctx, &m)
		if err != nil && m.kind == kindScrubSync {
			p.failDisk(err)
		}
		return func() ([]byte, error) { return reply, err }
	}
	return voter.ask(m)
}
