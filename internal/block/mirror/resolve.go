package mirror

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file resolves blocks that the primary cannot verify alone. It first decides which sum each
// should have, and then takes the data from any replica that has a block with that sum.

// Outcome is what has happened to blocks that did not match their checksums.
type Outcome string

// The outcomes of a Finding.
const (
	Repaired   Outcome = "repaired"   // The replica's copy was replaced.
	Bypassed   Outcome = "bypassed"   // Another copy was used, but the replica's is still damaged.
	Lost       Outcome = "lost"       // No reachable replica has a good copy.
	Unverified Outcome = "unverified" // Neither a checksum nor another replica confirms the copy in use.
)

// Finding describes adjacent blocks with the same outcome.
type Finding struct {
	Outcome  Outcome
	Replica  cairn.ReplicaID  // empty for the replica that reports
	Snapshot cairn.SnapshotID // empty for the live volume
	drivers.Range
}

func (r *Replica) report(f Finding) {
	if f.Snapshot != "" && r.cfg.IsDeleted != nil && r.cfg.IsDeleted(f.Snapshot) {
		return // Its data or its sums may have vanished during the read.
	}
	f.End = min(f.End, r.cfg.Store.Size())
	r.logDamage("mirror: blocks do not match their checksums", "outcome", f.Outcome, "copy", cmp.Or(f.Replica, "local"), "snapshot", f.Snapshot, "offset", f.Start, "bytes", f.Len())
	if r.cfg.Report != nil {
		r.cfg.Report(f)
	}
}

// lostBlocks has the expected sums of blocks without a good copy, by their offsets.
type lostBlocks map[int64]checksum.Sum

func (l lostBlocks) ranges() block.Ranges {
	var all []drivers.Range
	for offset := range l {
		all = append(all, drivers.Range{Start: offset, End: offset + blockSize})
	}
	return block.Union(all)
}

func (l lostBlocks) describe() error {
	first := l.ranges()[0]
	return fmt.Errorf("bytes %d-%d: are damaged, and no reachable replica has a good copy: %w", first.Start, first.End-1, cairn.ErrCorrupt)
}

// resolve fills data with whole blocks, except for the lost ones, and repairs the live volume. The
// caller holds off writes to the range. If the disk cannot read a lost block, the error is a
// badSectorError, and the results are valid.
func (p *Primary) resolve(from *source, data []byte, offset int64) (_ lostBlocks, failure error) {
	lost := make(lostBlocks)
	for part := range slices.Chunk(data, int(p.r.cfg.compareStep)) {
		s := &resolution{p: p, from: from, data: part, lost: lost, Range: drivers.Range{Start: offset, End: offset + int64(len(part))}}
		if err := s.run(); isBadSector(err) {
			failure = cmp.Or(failure, err)
		} else if err != nil {
			return nil, err
		}
		offset = s.End
	}
	return lost, failure
}

// badSectorError means that the primary cannot read a block that no other replica has. Unlike a wrong
// sum, that may pass.
type badSectorError struct{ error }

func (e badSectorError) Unwrap() error { return e.error }

func isBadSector(err error) bool {
	_, ok := errors.AsType[badSectorError](err)
	return ok
}

// resolution resolves up to maxCompareSize bytes.
type resolution struct {
	p    *Primary
	from *source
	drivers.Range
	data []byte
	lost lostBlocks
	// isConfirming is set if the sums become certain. Then plausible blocks are compared too.
	isConfirming bool
	isRecovering bool // They are also compared while this is set.
	// doubtsSums is set if the replicas may have different sums. Then all blocks are compared.
	doubtsSums bool
	isRepeated bool // whether an earlier vote was outdated

	hasNewSums bool // whether the source lacks the marks of blocks that were lost earlier

	own     []checksum.Block
	queried []*link
	voters  []*voter // the queried links that have described their copies
	// hasWitnesses is set if the voters may differ in unacknowledged writes. They are eligible replicas
	// or, if isTakeover is set, members.
	hasWitnesses, isTakeover bool
	hasLiveVoters            bool // whether members vote on a snapshot with their live volumes
	verdicts                 []verdict
	missing                  []checksum.Sum // for each block, the sum that data should have but lacks, or None
}

type voter struct {
	*link
	blocks   []checksum.Block
	abstains block.Ranges // see dropChangedVotes
}

// hasVoter reports whether another replica has voted on a block.
func (s *resolution) hasVoter(i int) bool {
	return slices.ContainsFunc(s.voters, func(v *voter) bool { return !v.abstains.Contains(s.offsetOf(i)) })
}

var errOutdatedVote = fmt.Errorf("a mirror may have changed during a vote: %w", errNoResponse)

// run repeats an outdated vote once, because an error would restart a mirror's catching up.
func (s *resolution) run() error {
	initial := *s
	if err := s.attempt(); !errors.Is(err, errOutdatedVote) {
		return err
	}
	*s = initial
	s.isRepeated = true
	return s.attempt()
}

func (s *resolution) attempt() (err error) {
	if s.from.id == "" {
		unlock, err := s.p.resolving.lock(s.p.ctx, s.Range)
		if err != nil {
			return ErrStopped
		}
		defer unlock()
		s.isRecovering = s.p.isRecovering.Load()
	}
	_, s.hasNewSums = s.from.Uncertain()
	if s.own, err = s.from.Inspect(s.p.ctx, s.data, s.Start); err != nil {
		return err
	}
	if slices.ContainsFunc(s.own, s.isOpen) {
		if err := s.collectVotes(); err != nil {
			return err
		}
	}
	votedAt := time.Now()
	s.decide()
	// A voter may have got its sums while a tie waited for a silent mirror.
	if !s.isRepeated && time.Since(votedAt) > s.p.r.cfg.Timeout {
		return errOutdatedVote
	}
	if err := s.fetchMissing(); err != nil {
		return err
	}
	if lost := s.runs(s.isLost); s.isTakeover && len(lost) > 0 { // A member's own version is as good.
		return lostBlocks{lost[0].Start: checksum.None}.describe()
	}
	// A new mirror shares the primary's plausible blocks, so it must not replace the witnesses for those.
	isUnsupported := func(i int) bool { return s.verdicts[i].isGuess && s.own[i].State != checksum.Plausible }
	if len(s.runs(isUnsupported)) > 0 && s.hasNewVoter() {
		return errOutdatedVote
	}
	// Report a guess before storing it, because a repair that fails halfway may have spread it.
	needsEvidence := !s.hasNewSums || s.p.wasVerifiable(s.from)
	s.reportRuns(Unverified, "", func(i int) bool {
		return s.verdicts[i].isDisputed || s.verdicts[i].isGuess && (needsEvidence || s.hasVoter(i) || s.isReplaced(i))
	})
	if s.from.id != "" {
		s.repairSnapshot()
	} else if err := s.repair(); err != nil {
		return err
	}
	if len(s.runs(s.isLost)) > 0 && s.hasNewVoter() {
		return errOutdatedVote
	}
	s.reportRuns(Lost, "", s.isLost)
	for i, own := range s.own {
		if !s.isLost(i) {
			continue
		}
		if own.State == checksum.Unreadable && err == nil {
			err = badSectorError{lostBlocks{s.offsetOf(i): checksum.None}.describe()}
		}
		s.lost[s.offsetOf(i)] = s.verdicts[i].sum
	}
	if err != nil {
		return err
	}
	return s.confirm()
}

func (s *resolution) isOpen(b checksum.Block) bool {
	return s.doubtsSums || b.State < checksum.Plausible || b.State == checksum.Plausible && (s.isConfirming || s.isRecovering || s.from.id != "")
}

func (s *resolution) isLost(i int) bool {
	return s.missing[i] != checksum.None || s.verdicts[i].sum == checksum.None
}

func (s *resolution) isReplaced(i int) bool {
	return !s.isLost(i) && s.own[i].Actual != s.verdicts[i].sum
}

func (s *resolution) offsetOf(i int) int64 { return s.Start + int64(i)*blockSize }

func (s *resolution) bytesOf(r drivers.Range) []byte { return s.data[r.Start-s.Start : r.End-s.Start] }

// runs returns the blocks that meet a condition.
func (s *resolution) runs(isMet func(i int) bool) (found block.Ranges) {
	for i := range s.own {
		if isMet(i) {
			found = block.AppendRange(found, drivers.Range{Start: s.offsetOf(i), End: s.offsetOf(i + 1)})
		}
	}
	return found
}

func (s *resolution) reportRuns(outcome Outcome, replica cairn.ReplicaID, isMet func(i int) bool) {
	for _, r := range s.runs(isMet) {
		s.p.r.report(Finding{outcome, replica, s.from.id, r})
	}
}

func (s *resolution) collectVotes() (failure error) {
	links, err := s.chooseVoters()
	if err != nil {
		return err
	}
	s.queried = links
	for i, reply := range s.p.queryAll(links, message{kind: kindCheck, Range: s.Range, payload: []byte(s.votedVersion())}) {
		if blocks := parseBlocks(reply.payload); len(blocks) == len(s.own) {
			s.voters = append(s.voters, &voter{link: links[i], blocks: blocks})
		}
		failure = cmp.Or(failure, reply.err)
	}
	if s.hasWitnesses && !s.isTakeover {
		s.weighWitnesses()
	}
	if s.hasLiveVoters && failure == nil {
		return s.dropChangedVotes()
	}
	return failure
}

// chooseVoters returns the links whose copies should equal the primary's.
func (s *resolution) chooseVoters() ([]*link, error) {
	p := s.p
	p.awaitFirstLinks()
	canUseLiveVoters := s.from.canUseLiveVoters()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isEjecting() {
		return nil, errNoResponse
	}
	if s.from.id != "" {
		holders := p.linksWhere(s.hasVersion)
		if s.hasLiveVoters = len(holders) == 0 && canUseLiveVoters; s.hasLiveVoters {
			return p.linksWhere((*link).isEqual), nil
		}
		return holders, nil
	}
	// A query follows all copies in the stream of an awaited link, except during the takeover.
	if members := p.linksWhere(s.hasVersion); len(members) > 0 {
		s.isTakeover = p.seq < takeoverSeq
		s.hasWitnesses = s.isTakeover
		return members, nil
	}
	// Neither a host nor a mirror can use a verdict now, and a guess would outlast the witnesses' absence.
	if p.members < p.set.MinCopies && !slices.ContainsFunc(p.links, func(l *link) bool { return !l.isBroken }) {
		return nil, errNoResponse
	}
	s.hasWitnesses = true
	return p.linksWhere(p.isWitness), nil
}

// hasVersion reports whether a mirror has the snapshot, or all of the live volume. p.mu is held.
func (s *resolution) hasVersion(l *link) bool {
	if s.from.id == "" {
		return l.isAwaited
	}
	return !l.peer.IsAsync && slices.Contains(l.state.Snapshots, s.from.id)
}

// hasNewVoter reports whether a mirror has caught up since the vote. It may know better.
func (s *resolution) hasNewVoter() bool {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	return slices.ContainsFunc(s.p.links, func(l *link) bool {
		hasVoted := slices.Contains(s.queried, l) && (!s.hasWitnesses || s.isTakeover)
		return !hasVoted && s.hasVersion(l) && (!l.isBroken || l.isJoined) // A member counts until it is ejected.
	})
}

func (s *resolution) decide() {
	for i, own := range s.own {
		v := verdict{sum: own.Actual}
		if s.isOpen(own) && s.offsetOf(i) < s.from.Size() {
			copies := []checksum.Block{own}
			for _, voter := range s.voters {
				if voter.abstains.Contains(s.offsetOf(i)) {
					continue
				}
				if b := voter.blocks[i]; !s.hasWitnesses || s.isEvidence(own, b) {
					copies = append(copies, b)
				}
			}
			v = vote(copies, s.p.r.stamps.isStamped(s.offsetOf(i)))
			if s.hasNewSums && v.isGuess && isAloneAgainstMarks(copies) {
				v = verdict{sum: checksum.None}
			}
		}
		s.verdicts = append(s.verdicts, v)
	}
	s.breakTies()
	for i, v := range s.verdicts {
		if v.sum == s.own[i].Actual {
			v.sum = checksum.None
		}
		s.missing = append(s.missing, v.sum)
	}
}

// fetchMissing asks the voters that have a missing block, then this replica's other versions of it,
// and then all other replicas.
func (s *resolution) fetchMissing() error {
	hasMissing := func(v *voter) bool {
		return len(s.runs(func(i int) bool { return s.missing[i] != checksum.None && s.missing[i] == v.blocks[i].Actual })) > 0
	}
	for _, v := range s.voters {
		if !hasMissing(v) {
			continue
		}
		wanted := slices.Clone(s.missing)
		for i, b := range v.blocks {
			if wanted[i] != b.Actual {
				wanted[i] = checksum.None
			}
		}
		_ = s.fetch(v.link, wanted) // The next check notices a failure.
	}
	if slices.ContainsFunc(s.voters, hasMissing) {
		return errNoResponse
	}
	s.p.r.find(s.p.ctx, s.from.id, s.missing, s.data, s.Start)
	s.p.mu.Lock()
	links := s.p.linksWhere(func(*link) bool { return true })
	s.p.mu.Unlock()
	var failure error
	for _, l := range links {
		if isAnyWanted(s.missing) {
			if err := s.fetch(l, s.missing); !l.peer.IsAsync {
				failure = cmp.Or(failure, err)
			}
		}
	}
	if isAnyWanted(s.missing) {
		return failure
	}
	return nil
}

func (s *resolution) fetch(l *link, wanted []checksum.Sum) error {
	found, err := l.query(message{kind: kindFind, Range: s.Range, payload: append(checksum.AppendSums(nil, wanted...), s.from.id...)})
	if len(found) == len(s.data) {
		takeMatching(s.missing, s.data, found)
	}
	return err
}
