package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// ErrHandedOver means that another replica has become the primary, because it is in a better
// condition.
var ErrHandedOver = fmt.Errorf("another replica takes over: %w", cairn.ErrStale)

// Lead runs one term as the primary. It calls serve once hosts may use the Primary, and returns why
// the term has ended. Requests may still be in progress on a disk that hangs. The set may have
// changed during the takeover, so the caller must pass the current one to Update.
func (r *Replica) Lead(ctx context.Context, cluster Cluster, serve func(*Primary)) error {
	if err := r.Violation(); err != nil {
		return err
	}
	set, err := cluster.Claim(ctx)
	if err != nil {
		return fmt.Errorf("start a term: %w", err)
	}
	if !set.NeedsRescan { // The operator may have chosen a replica that was no member.
		r.detectEarlierImage(set.StoredTerm)
	}
	ctx, stop, err := r.fence(ctx, set.Term)
	if err != nil {
		return err
	}
	t := &takeover{Replica: r, cluster: cluster, set: set}
	started := make(chan *Primary, 1)
	// The takeover may outlast this call if the disk hangs. Close waits for it.
	go func() {
		p, err := t.run(ctx, stop)
		for _, s := range t.streams {
			s.conn.Close()
		}
		if err != nil {
			stop(err)
		} else {
			started <- p
		}
	}()
	select {
	case p := <-started:
		r.lastPrimary.Store(p)
		serve(p)
		<-ctx.Done()
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// takeover is the start of a term.
type takeover struct {
	*Replica
	cluster Cluster
	set     Set
	streams []*stream // streams that no link owns
	// unreachable has the error of each member or eligible replica that is ready but has no stream.
	unreachable map[cairn.ReplicaID]error
}

func (t *takeover) run(ctx context.Context, stop context.CancelCauseFunc) (*Primary, error) {
	// Decide without the local disk, which may hang.
	own := t.state()
	if !t.set.NeedsRescan {
		if err := t.handOverIfCutOff(ctx); err != nil {
			return nil, err
		}
		if err := t.queryCandidates(ctx, own); err != nil {
			return nil, err
		}
		if best := t.betterCandidates(own); len(best) > 0 {
			return nil, t.handOver(ctx, t.chooseAmong(best), t.reason())
		}
		if own.HasLostLog {
			return nil, fmt.Errorf("%w; start another replica's node, or have an administrator accept that with a forced replay of this node's pools", ErrLogDamaged)
		}
		if own.IsAltered {
			if err := t.checkNoPeerIsNewer(ctx, own); err != nil {
				return nil, fmt.Errorf("its file was truncated or replaced by a copy or an earlier image, so %w", err)
			}
		}
	}
	if err := t.awaitDisk(ctx, stop); err != nil {
		return nil, err
	}
	p, err := t.newPrimary(ctx, stop, own)
	if err != nil {
		t.owner.unlock()
		return nil, err
	}
	// The slot in p.work keeps the session open until the takeover has left the disk.
	p.work.Add(1)
	defer p.work.Done()
	context.AfterFunc(ctx, p.endSession)
	return p, t.equalize(p)
}

// checkNoPeerIsNewer keeps an altered replica from overwriting flushed writes that it has lost. With
// min_copies=1 no replica stays eligible, so a sole member also asks the former members.
func (t *takeover) checkNoPeerIsNewer(ctx context.Context, own replicaState) error {
	for _, peer := range t.set.Peers {
		isCandidate := peer.IsMember || peer.IsEligible
		switch {
		case !isCandidate && (!peer.WasMember || len(t.streams) > 0):
		case !peer.IsReady:
			return fmt.Errorf("replica %s may have newer writes; start that replica's node, or remove it", peer.Replica)
		case !isCandidate:
			s, err := t.openCandidate(ctx, peer, suspect)
			if err != nil {
				return fmt.Errorf("replica %s may have newer writes, but cannot be queried: %w", peer.Replica, err)
			}
			s.conn.Close()
			if Era(s.state.History.Changed) > own.Settled {
				return fmt.Errorf("replica %s may have newer writes; promote it by force, or remove it by force", peer.Replica)
			}
		}
	}
	return nil
}

// awaitDisk begins the session. If the disk fails, or hangs while a warm member could serve, the
// next term hands over.
func (t *takeover) awaitDisk(ctx context.Context, stop context.CancelCauseFunc) error {
	if slices.ContainsFunc(t.streams, func(s *stream) bool { return s.rank() == warm }) {
		timeout := patientTimeouts * t.cfg.Timeout
		defer time.AfterFunc(timeout, func() {
			err := fmt.Errorf("the disk did not respond within %s: %w", timeout, cairn.ErrTimeout)
			t.degrade(intact, err)
			stop(err)
		}).Stop()
	}
	err := t.beginSession(ctx, t.set.Term)
	if err != nil && ctx.Err() == nil {
		t.degrade(intact, err)
	}
	return err
}

// queryCandidates opens streams to the members and eligible replicas. A suspect replica waits for
// all whose nodes are up, because one of them may have writes that it has lost.
func (t *takeover) queryCandidates(ctx context.Context, own replicaState) error {
	var mu sync.Mutex
	var queries sync.WaitGroup
	t.unreachable = make(map[cairn.ReplicaID]error)
	for _, peer := range t.set.Peers {
		if !peer.IsReady || !peer.IsMember && (!peer.IsEligible || own.Condition == warm) {
			continue
		}
		queries.Go(func() {
			s, err := t.openCandidate(ctx, peer, own.Condition)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				t.unreachable[peer.Replica] = err
			} else {
				t.streams = append(t.streams, s)
			}
		})
	}
	queries.Wait()
	slices.SortFunc(t.streams, func(a, b *stream) int { return cmp.Compare(a.peer.Replica, b.peer.Replica) })
	if best := t.betterCandidates(own); own.Condition != suspect || len(best) > 0 && best[0].rank() != suspect {
		return nil
	}
	for id, err := range t.unreachable {
		return fmt.Errorf("replica %s: may have newer writes, but cannot be queried: %w", id, err)
	}
	return nil
}

func (t *takeover) openCandidate(ctx context.Context, peer Peer, own condition) (*stream, error) {
	if own != suspect {
		return openStream(ctx, t.cluster, peer, t.set.greeting(peer), t.cfg.Timeout)
	}
	// Retry within this term, because each new one is a log entry.
	ctx, cancel := context.WithTimeout(ctx, 3*t.cfg.Timeout)
	defer cancel()
	for {
		s, err := openStream(ctx, t.cluster, peer, t.set.greeting(peer), 3*t.cfg.Timeout)
		if err == nil || !sleep(ctx, 2*firstRetry) {
			return s, err
		}
	}
}

// rank returns the replica's condition. Only a member's doubts are complete.
func (s *stream) rank() condition {
	if !s.peer.IsMember {
		return min(s.state.Condition, intact)
	}
	return s.state.Condition
}

// betterCandidates returns the replicas with the best data, if that is strictly better than this one's.
func (t *takeover) betterCandidates(own replicaState) (best []*stream) {
	// An earlier image of a disk claims to be intact.
	verify := func(claimed condition, h cairn.ReplicaHistory) condition {
		isNewer := func(s *stream) bool { return isRolledBack(h, s.state.History) }
		if claimed == intact && (isRolledBack(h, own.History) || slices.ContainsFunc(t.streams, isNewer)) {
			return suspect
		}
		return claimed
	}
	rank, state := verify(own.Condition, own.History), own
	for _, s := range t.streams {
		next := verify(s.rank(), s.state.History)
		order := cmp.Compare(next, rank)
		if order == 0 && rank != warm {
			order = compareDurableData(s.state, state)
		}
		if order > 0 {
			best, rank, state = []*stream{s}, next, s.state
		} else if order == 0 && len(best) > 0 {
			best = append(best, s)
		}
	}
	return best
}

// chooseAmong lets the cluster choose among replicas whose data is equally good.
func (t *takeover) chooseAmong(best []*stream) cairn.ReplicaID {
	var ids []cairn.ReplicaID
	for _, s := range best {
		ids = append(ids, s.peer.Replica)
	}
	return cmp.Or(t.cluster.ChooseSuccessor(ids, false), ids[0]) // The cluster's view may be stale.
}

// compareDurableData orders candidates by how likely they are to have all flushed writes. A lower
// position may mean that the end of a log is damaged, or that a disk was restored from an image.
func compareDurableData(a, b replicaState) int {
	switch {
	case a.IsAltered == b.IsAltered && a.HasLostLog == b.HasLostLog:
		return cmp.Or(a.durablePosition().Compare(b.durablePosition()), cmp.Compare(a.Settled, b.Settled))
	case a.HasLostLog, !b.IsAltered:
		return -1
	}
	return 1
}

// reason explains why this replica is not warm.
func (t *takeover) reason() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failure != nil {
		return "the primary has failed: " + t.failure.Error()
	}
	return "the primary has restarted"
}

func (t *takeover) handOver(ctx context.Context, to cairn.ReplicaID, reason string) error {
	set, err := t.cluster.Change(ctx, Change{Version: t.set.Version, Successor: to, Reason: reason})
	switch {
	case err != nil:
		return fmt.Errorf("hand over: %w", err)
	case set.Term == t.set.Term:
		return errSetChanged
	}
	return ErrHandedOver
}

var errSetChanged = errors.New("the replicas have changed during the takeover")

// newPrimary commits which members stay, and returns a primary with links to them. The session has
// begun.
func (t *takeover) newPrimary(ctx context.Context, stop context.CancelCauseFunc, decidedAs replicaState) (*Primary, error) {
	own := t.state()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if own.Condition != decidedAs.Condition || own.HasLostLog != decidedAs.HasLostLog || own.Position != decidedAs.Position && own.Condition == suspect {
		return nil, errSetChanged
	}
	local, err := t.cfg.Store.Snapshots(ctx)
	if err != nil {
		return nil, fmt.Errorf("list snapshots: %w", err)
	}
	p := &Primary{
		r: t.Replica, cluster: t.cluster, term: t.set.Term, inherited: own.Settled, ctx: ctx, stop: stop,
		bookmarked: newSeries(), history: own.History, startedAt: time.Now(), isAfterLoss: own.Condition == suspect,
		hasChange: make(chan struct{}, 1), hasWrites: make(chan struct{}, 1), updated: make(chan struct{}),
		mirrors: make(map[cairn.ReplicaID]*mirror), era: firstEra(t.set.Term), snapshotEras: make(map[cairn.SnapshotID]Era),
		snapshots: slices.DeleteFunc(slices.Clone(t.set.Snapshots), func(id cairn.SnapshotID) bool { return !slices.Contains(local, id) }),
	}
	if t.set.NeedsRescan {
		p.revertedTo = t.set.RevertedTo
	}
	own.Size = min(own.Size, cmp.Or(t.set.Size, own.Size))
	p.size.Store(own.Size)
	if err := t.stampAllIfUntracked(p.era); err != nil {
		return nil, err
	}
	// Lost metadata may have recorded a rescan.
	if err := t.updateHeader(func(h *header) { h.IsRescanned = h.IsRescanned || h.IsUntracked || t.set.NeedsRescan }); err != nil {
		return nil, err
	}
	p.former = newFormerMembers(t.set, own.Condition)
	p.isRecovering.Store(len(p.former.ids) > 0)
	if err := t.commitMembers(ctx, own, p.snapshots); err != nil {
		return nil, err
	}
	if err := t.becomeWarm(uint64(p.era)); err != nil {
		return nil, err
	}
	p.losses = t.set.Losses
	return p, nil
}

func (t *takeover) stampAllIfUntracked(era Era) error {
	t.mu.Lock()
	isUntracked := t.header.IsUntracked || t.set.NeedsRescan && !t.header.isUnchangedClone()
	t.mu.Unlock()
	if !isUntracked {
		return nil
	}
	return t.stamps.merge(slices.Repeat([]Era{era}, len(t.stamps.all())))
}

// commitMembers ejects the members whose differences from this replica are not known.
func (t *takeover) commitMembers(ctx context.Context, own replicaState, snapshots []cairn.SnapshotID) error {
	c := Change{Version: t.set.Version, IsLoss: own.Condition == suspect, IsRescanned: t.set.NeedsRescan, Reason: "did not respond to the new primary"}
	for _, s := range t.streams {
		switch {
		case !s.peer.IsMember:
		case own.Condition != warm:
			c.Reason = t.reason()
		case s.state.Condition != warm:
			c.Reason = cmp.Or(s.state.Failure, "has restarted")
		case s.state.Size < own.Size || firstMissing(snapshots, s.state.Snapshots) != "":
			c.Reason = "has missed a snapshot or an extension"
		default:
			c.Mirrors = append(c.Mirrors, s.peer.Replica)
		}
	}
	if !c.IsLoss && !c.IsRescanned && len(c.Mirrors) == len(t.set.mirrors()) {
		return nil
	}
	set, err := t.cluster.Change(ctx, c)
	if err != nil {
		return fmt.Errorf("change the members: %w", err)
	}
	isExtra := func(id cairn.ReplicaID) bool { return !slices.Contains(c.Mirrors, id) }
	if set.Term != t.set.Term || set.NeedsRescan || c.IsLoss && set.Losses == t.set.Losses || slices.ContainsFunc(set.mirrors(), isExtra) {
		return errSetChanged
	}
	t.set = set
	return nil
}

// equalize starts the primary, and copies its data to the members wherever any of them has doubts.
// A write that was not acknowledged is then on all members or on none.
func (t *takeover) equalize(p *Primary) error {
	doubts := t.state().Doubts
	p.mu.Lock()
	p.set, p.members = t.set, 1+len(t.set.mirrors())
	t.streams = slices.DeleteFunc(t.streams, func(s *stream) bool {
		peer, _ := t.set.peer(s.peer.Replica)
		if peer.IsMember {
			l := p.addLink(p.addMirror(peer.Replica), s)
			l.isLive, l.isAwaited, l.isJoined = true, true, true
			doubts = append(doubts, s.state.Doubts...)
		}
		return peer.IsMember
	})
	links := slices.Clone(p.links)
	p.mu.Unlock()
	p.work.Go(p.changeMembers)
	doubts = normalize(doubts, p.Size())
	var copies sync.WaitGroup
	for _, l := range links {
		copies.Go(func() {
			c := &comparison{link: l, from: t.live(), era: firstEra(p.term), timeout: patientTimeouts * t.cfg.Timeout}
			if err := c.run(doubts); errors.Is(err, errUnreadable) {
				p.failDisk(err) // The members may have the only readable copy, so they must stay.
			} else if err != nil {
				l.fail(err)
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			l.equalBelow = changes.Everywhere // After a failure, the link gets no more bookmarks.
		})
	}
	copies.Wait()
	// This empty write gets takeoverSeq. The members have the size already, and only acknowledge.
	o := &op{kind: opWrite, isInternal: true}
	if err := p.begin(p.ctx, o, func() { p.broadcast(o, &message{kind: kindGrow, Range: drivers.Range{End: p.Size()}}) }); err != nil {
		return err
	}
	p.finishLocally(o, nil)
	p.mu.Lock()
	p.adopt(p.set)
	p.mu.Unlock()
	if err := p.wait(p.ctx, o); err != nil {
		return err
	}
	signal(p.hasWrites)
	p.work.Go(p.endEras)
	p.work.Go(p.probeWhileHostsWait)
	p.work.Go(p.confirmSums)
	return nil
}

// endSession releases the replica once the stopped primary has left the disk.
func (p *Primary) endSession() {
	// No op starts after this critical section, because begin checks p.ctx under the same lock.
	p.mu.Lock()
	var doubts []doubt
	for _, o := range p.ops {
		if o.kind == opWrite && o.seq != 0 && o.Len() > 0 {
			doubts = append(doubts, doubt{o.Range, o.seq})
		}
	}
	watermark := p.watermark
	p.mu.Unlock()
	p.work.Wait()
	p.r.updateDoubts(watermark, doubts)
	p.r.owner.unlock()
}
