package mirror

import (
	"context"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// A primary that has crashed starts as the only member, and lacks the sums of recent writes.
// Witnesses are the other replicas that can tell such a write from damage.

// formerMembers has the members that a restarted primary has ejected, until one has caught up. With
// min_copies=1 they are not eligible, but lack only the writes of this term.
type formerMembers struct {
	ids         map[cairn.ReplicaID]bool
	written     blockSet // and the blocks that hosts may have read
	isAfterLoss bool
}

func newFormerMembers(set Set, own condition) (f formerMembers) {
	if own == warm || set.NeedsRescan {
		return f
	}
	f.ids, f.written.words, f.isAfterLoss = make(map[cairn.ReplicaID]bool), make(map[int64]uint64), own == suspect
	for _, peer := range set.Peers {
		if peer.IsMember || peer.IsEligible {
			f.ids[peer.Replica] = true
		}
	}
	return f
}

func (f *formerMembers) recordWrite(r drivers.Range) {
	if len(f.ids) > 0 && !f.written.add(r) {
		*f = formerMembers{}
	}
}

func (p *Primary) mayHaveWitnesses() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.isRecovering.Load() || p.members < p.set.MinCopies
}

func (r *Replica) isRescanned() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.header.IsRescanned
}

// isWitness reports whether a replica that is not a member may vote. p.mu is held.
func (p *Primary) isWitness(l *link) bool {
	if p.r.isRescanned() || l.state.IsAltered || isRolledBack(l.state.History, p.history) {
		return false
	}
	return p.hasAllWrites(l) || p.former.ids[l.peer.Replica] && (l.state.Condition != suspect || p.former.isAfterLoss)
}

// hasAllWrites reports whether a witness has every write that hosts may rely on. p.mu is held.
func (p *Primary) hasAllWrites(l *link) bool {
	peer, _ := p.set.peer(l.peer.Replica)
	return (peer.IsEligible || peer.IsMember) && (l.state.Condition != suspect || p.isAfterLoss)
}

// weighWitnesses removes the votes that could undo a write.
func (s *resolution) weighWitnesses() {
	p := s.p
	p.mu.Lock()
	defer p.mu.Unlock()
	var pending block.Ranges // These writes are acknowledged when a mirror has caught up.
	for _, o := range p.ops {
		if o.kind == opWrite && o.isStarted {
			pending = append(pending, checksum.WholeBlocks(o.Range))
		}
	}
	pending = block.Union(pending)
	// A witness may have gone back to a snapshot since it was chosen.
	s.voters = slices.DeleteFunc(s.voters, func(v *voter) bool { return !p.isWitness(v.link) })
	for _, v := range s.voters {
		isComplete := p.hasAllWrites(v.link)
		for i := range v.blocks {
			switch b, at := &v.blocks[i], s.offsetOf(i); {
			case pending.Contains(at), !isComplete && p.former.written.contains(at):
				b.State = checksum.Unreadable
			case b.Expected == s.own[i].Actual: // It changes no data.
			case b.Expected == checksum.None && b.Actual == s.own[i].Actual:
			case !isComplete: // Its disk may have been restored since, so it counts only towards a majority.
				b.State, b.Expected = min(b.State, checksum.Unknown), checksum.None
			}
		}
	}
}

// needsWitnesses returns the parts of a range in which a matching sum is not enough: the disk may have
// dropped a write whose sum was lost in the crash.
func (p *Primary) needsWitnesses(r drivers.Range) block.Ranges {
	if !p.isRecovering.Load() || !p.r.data.HasSums() {
		return nil
	}
	uncertain, _ := p.r.data.Uncertain()
	return uncertain.Within(r)
}

// isEvidence reports whether a witness's copy counts. After the recovery, hosts may have read a
// plausible block. Only a verified copy can show that a certain sum is wrong.
func (s *resolution) isEvidence(own, other checksum.Block) bool {
	if own.State == checksum.Plausible && !s.isRecovering {
		return false
	}
	if s.hasNewSums && own.State == checksum.Unknown && other.State == checksum.Damaged {
		return true // Only the witness can know that the block is lost.
	}
	return other.State == checksum.Verified || own.Expected == checksum.None && other.State >= checksum.Unknown
}

// breakTies asks the mirrors that may not vote about disputed blocks of the live volume. They may be
// outdated, so they choose only among voters that have all writes, and the result is a guess.
func (s *resolution) breakTies() {
	if s.from.id != "" || !slices.ContainsFunc(s.verdicts, func(v verdict) bool { return v.isDisputed }) {
		return
	}
	p := s.p
	p.mu.Lock()
	others := p.linksWhere(func(l *link) bool { return !l.peer.IsAsync && !slices.Contains(s.queried, l) })
	complete := slices.DeleteFunc(slices.Clone(s.voters), func(v *voter) bool { return s.hasWitnesses && !p.hasAllWrites(v.link) })
	p.mu.Unlock()
	for _, reply := range p.queryAll(others, message{kind: kindCheck, Range: s.Range}) {
		blocks := parseBlocks(reply.payload) // After a failure, the blocks stay disputed.
		for i, b := range blocks[:min(len(blocks), len(s.own))] {
			agrees := func(v *voter) bool { return v.blocks[i].State >= checksum.Unknown && v.blocks[i].Actual == b.Actual }
			// A new mirror has zeros everywhere.
			if s.verdicts[i].isDisputed && b.State >= checksum.Unknown && b.Actual != 0 && slices.ContainsFunc(complete, agrees) {
				s.verdicts[i] = verdict{sum: b.Actual, isGuess: true}
			}
		}
	}
}

// closeVote keeps a witness that connects later from changing the blocks.
func (s *resolution) closeVote() {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	for _, r := range s.runs(func(i int) bool { return s.isOpen(s.own[i]) && !s.isLost(i) }) {
		s.p.former.recordWrite(r)
	}
}

// awaitFirstLinks gives the replicas that are up a moment to connect at the start of a term, when the
// primary may be the only member although they have good copies.
func (p *Primary) awaitFirstLinks() {
	ctx, cancel := context.WithDeadline(p.ctx, p.startedAt.Add(3*p.r.cfg.Timeout))
	defer cancel()
	p.await(ctx, func() bool {
		return p.seq < takeoverSeq || p.members > 1 || !slices.ContainsFunc(p.set.Peers, func(peer Peer) bool {
			m := p.mirrors[peer.Replica]
			return !peer.IsAsync && (peer.IsReady || peer.IsEligible || p.former.ids[peer.Replica]) && (m == nil || m.link == nil)
		})
	})
}
