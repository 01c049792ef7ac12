package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	// firstRetry is the first pause after a failed proposal, connection or takeover.
	firstRetry = 50 * time.Millisecond
	// maxReadmissionDelay limits the backoff for a mirror that is ejected repeatedly.
	maxReadmissionDelay = 30 * time.Second
	// stableAfter is how long a mirror must stay a member to reset that backoff.
	stableAfter = time.Minute
)

// mirror is the primary's knowledge of one other replica. The primary's mutex guards it.
type mirror struct {
	id   cairn.ReplicaID
	link *link // nil while there is none
	// hasReverted is set once a link has called followRevert.
	hasReverted bool
	status      MirrorStatus
	// sending is the sync point that an asynchronous standby is receiving, or "".
	sending cairn.SnapshotID
	// tooSlowUntil is when hosts wait for the replica to catch up again.
	tooSlowUntil time.Time
}

// MirrorStatus describes a replica as its primary sees it.
type MirrorStatus struct {
	Replica      cairn.ReplicaID
	IsMember     bool
	IsCatchingUp bool
	// Latency is a moving average of the time from sending a write to its acknowledgement.
	Latency time.Duration
	// Compared and Total are the progress, in bytes, of the current or last catch-up. Total is an estimate.
	Compared, Total int64
	// Remaining is the estimated time until it ends, or 0 if that is unknown.
	Remaining time.Duration
	// IsQueued is set while it waits for other volumes.
	IsQueued bool
	// Sent counts the bytes that all comparisons in this term have transferred, including hashes.
	Sent int64
	// Err is why the last stream ended. It is nil once the replica has caught up.
	Err error
}

// Status returns the state of the other replicas, sorted by ID.
func (p *Primary) Status() []MirrorStatus {
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []MirrorStatus
	for _, id := range slices.Sorted(maps.Keys(p.mirrors)) {
		m := p.mirrors[id]
		peer, _ := p.set.peer(id)
		s := m.status
		s.Replica, s.IsMember, s.IsCatchingUp = id, peer.IsMember, !peer.IsMember && m.link != nil && !m.link.isBroken
		if s.IsQueued = s.IsCatchingUp && m.link.isQueued; s.IsQueued || !s.IsCatchingUp || s.Compared >= s.Total {
			s.Remaining = 0
		}
		all = append(all, s)
	}
	return all
}

func (m *mirror) recordLatency(sample time.Duration) {
	if m.status.Latency == 0 {
		m.status.Latency = sample
	}
	m.status.Latency += (sample - m.status.Latency) / 16
}

func (m *mirror) recordFailure(p *Primary, err error) {
	if m.status.Err == nil {
		p.r.cfg.Logger.Warn("mirror: a replica does not follow the primary; retrying", "mirror", m.id, "error", err)
	}
	m.status.Err = err
}

// Update passes a newer state of the set to the primary. It ignores older ones.
func (p *Primary) Update(set Set) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if set.Version >= p.set.Version {
		p.adopt(set)
	}
}

// adopt replaces the set. p.mu is held.
func (p *Primary) adopt(set Set) {
	switch {
	case p.ctx.Err() != nil:
		return
	case set.Term != p.term:
		p.stop(fmt.Errorf("term %d has been replaced by %d: %w", p.term, set.Term, cairn.ErrStale))
		return
	}
	for _, id := range set.mirrors() {
		if m := p.mirrors[id]; m == nil || m.link == nil || !m.link.isJoined {
			p.stop(fmt.Errorf("replica %s: is a member, but has not caught up: %w", id, errSetChanged))
			return
		}
	}
	for _, l := range p.links {
		before, _ := p.set.peer(l.peer.Replica)
		if now, exists := set.peer(l.peer.Replica); !exists || before.IsMember && !now.IsMember {
			l.failLocked(errors.New("the cluster has ejected it"))
		}
	}
	p.set, p.members = set, 1+len(set.mirrors())
	if !p.hasStandbys() {
		p.point = syncPoint{}
	}
	for _, peer := range set.Peers {
		if p.mirrors[peer.Replica] == nil {
			p.addMirror(peer.Replica)
		}
	}
	p.releaseLinks()
	p.wakeWaiters()
	signal(p.hasChange)
}

// wakeWaiters makes requests and calls of await check their conditions again. p.mu is held.
func (p *Primary) wakeWaiters() {
	close(p.updated)
	p.updated = make(chan struct{})
}

func (p *Primary) addMirror(id cairn.ReplicaID) *mirror {
	m := &mirror{id: id}
	p.mirrors[id] = m
	p.work.Go(func() { p.maintain(m) })
	return m
}

// releaseLinks stops waiting for each broken link whose mirror is not a member, and cannot become
// one through an earlier proposal. p.mu is held.
func (p *Primary) releaseLinks() {
	before := len(p.links)
	p.links = slices.DeleteFunc(p.links, func(l *link) bool {
		peer, _ := p.set.peer(l.peer.Replica)
		if !l.isBroken || peer.IsMember || l.proposedAt >= p.set.Version {
			return false
		}
		l.mirror.link = nil
		return true
	})
	if len(p.links) < before {
		p.wakeWaiters()
	}
	p.completeOps()
}

// changeMembers proposes ejections and admissions, one change at a time.
func (p *Primary) changeMembers() {
	for pause := time.Duration(0); sleep(p.ctx, pause); {
		p.probeIfStalled()
		for p.isEjectionPremature() && sleep(p.ctx, p.r.cfg.Timeout/ticksPerTimeout) {
		}
		change, isNeeded := p.nextChange()
		if !isNeeded {
			pause = 0
			select {
			case <-p.hasChange:
			case <-p.ctx.Done():
			}
			continue
		}
		set, err := p.cluster.Change(p.ctx, change)
		if err == nil {
			p.mu.Lock()
			// At an equal version, Update may have brought newer news of the peers' readiness.
			if set.Version > p.set.Version {
				p.adopt(set)
			}
			p.mu.Unlock()
		} else if pause == 0 && p.ctx.Err() == nil {
			p.r.cfg.Logger.Warn("mirror: cannot change the members; retrying", "error", err)
		}
		if err != nil || set.Version == change.Version {
			pause = min(max(2*pause, firstRetry), p.r.cfg.Timeout/4)
		}
	}
}

// isEjectionPremature reports whether a link has broken while all others stall. An ejection would then
// release no host, but its mirror could no longer take over. The watchdog ends the stall, and mirrors
// that are ejected together stay eligible.
func (p *Primary) isEjectionPremature() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	var broken, stalled int
	for _, l := range p.links {
		isOverdue := func(o *op) bool { return o.mirrorTicks > ticksPerTimeout && !l.hasConfirmed(o) }
		switch {
		case !l.isAwaited:
		case l.isBroken:
			broken++
		case slices.ContainsFunc(p.ops, isOverdue):
			stalled++
		default:
			return false
		}
	}
	return broken > 0 && stalled > 0 && p.set.MinCopies > 1
}

// nextChange returns the change that ejects broken links, admits joined ones, and disqualifies a
// mirror that must go back to a snapshot.
func (p *Primary) nextChange() (c Change, isNeeded bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		return c, false // The stop has broken all links, and the mirrors must stay to take over.
	}
	p.releaseLinks()
	c.Version = p.set.Version
	for _, l := range p.links {
		switch peer, _ := p.set.peer(l.peer.Replica); {
		case l.isBroken:
			c.Reason, isNeeded = context.Cause(l.ctx).Error(), true
		case peer.IsMember || l.isJoined && peer.IsAdmissible:
			c.Mirrors, isNeeded = append(c.Mirrors, peer.Replica), isNeeded || !peer.IsMember
		case peer.IsEligible && l.missingSnapshot() != "":
			c.Disqualify, isNeeded = peer.Replica, true
		}
	}
	for _, l := range p.links {
		if isNeeded && slices.Contains(c.Mirrors, l.peer.Replica) {
			l.proposedAt = c.Version
		}
	}
	return c, isNeeded
}

// await returns once isMet returns true, or false if ctx is done first. It calls isMet with p.mu
// held, after each change of the set or the links.
func (p *Primary) await(ctx context.Context, isMet func() bool) bool {
	for ctx.Err() == nil {
		p.mu.Lock()
		ok, updated := isMet(), p.updated
		p.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-updated:
		case <-ctx.Done():
		}
	}
	return false
}

// maintain reconnects to a replica whenever it has no link, until the replica is removed.
func (p *Primary) maintain(m *mirror) {
	var pause time.Duration
	for {
		peer, greeting, exists, isUrgent := Peer{}, hello{}, false, false
		if !p.await(p.ctx, func() bool {
			if peer, exists = p.set.peer(m.id); !exists && m.link == nil {
				delete(p.mirrors, m.id)
			}
			greeting = p.set.greeting(peer)
			// A join must not get the takeover's sequence number.
			return m.link == nil && (!exists || peer.IsReady && p.seq >= takeoverSeq)
		}) || !exists {
			return
		}
		start := time.Now()
		hasConnected := p.follow(m, peer, greeting)
		if time.Since(start) > stableAfter {
			pause = 0
		}
		p.await(p.ctx, func() bool {
			isUrgent = p.members < p.set.MinCopies
			return m.link == nil
		})
		// Back off further only from a mirror that keeps stalling hosts which do not need it.
		limit := p.r.cfg.Timeout
		if hasConnected && !isUrgent {
			limit = maxReadmissionDelay
		}
		pause = min(max(2*pause, firstRetry), limit)
		p.pauseUnlessUrgent(pause)
	}
}

// pauseUnlessUrgent waits for the pause, but at most Config.Timeout while hosts wait for members.
func (p *Primary) pauseUnlessUrgent(pause time.Duration) {
	ctx, cancel := context.WithTimeout(p.ctx, pause)
	defer cancel()
	if sleep(ctx, p.r.cfg.Timeout) {
		p.await(ctx, func() bool { return p.members < p.set.MinCopies })
	}
}

// follow connects to a replica that is not a member and lets it catch up. It returns when the link
// has broken, and reports whether there was one.
func (p *Primary) follow(m *mirror, peer Peer, greeting hello) bool {
	s, err := openStream(p.ctx, p.cluster, peer, greeting, patientTimeouts*p.r.cfg.Timeout)
	p.mu.Lock()
	if err != nil {
		if p.ctx.Err() == nil {
			m.recordFailure(p, err)
		}
		p.mu.Unlock()
		return false
	}
	l := p.addLink(m, s)
	p.mu.Unlock()
	if err := p.catchUp(l); err != nil {
		l.fail(err)
	}
	<-l.ctx.Done()
	return true
}
