package mirror

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// This file decides how long hosts wait for a replica that is slower than the others.

const (
	ticksPerTimeout = 10
	// patientTimeouts is the multiple of Config.Timeout after which a replica is given up although
	// hosts gain nothing from that at once.
	patientTimeouts = 10
	// A mirror may lag one more Config.Timeout for each bytesPerTimeout that its pool has not flushed,
	// up to maxLoadTimeouts. A healthy disk or link needs that time under load.
	bytesPerTimeout = 8 << 20
	maxLoadTimeouts = 7
	// A write log aims at one Config.Timeout for a checkpoint, but learns of a slower disk only afterwards.
	timeoutsPerCheckpoint = 4
	// maxLead is how far hosts may write ahead of a mirror that catches up.
	maxLead = 8 << 20
	// A mirror that confirms or compares less than minProgress while hosts may wait for it is too
	// slow to be worth that. It then holds back no host for tooSlowBackoff.
	minProgress    = 1 << 20
	tooSlowBackoff = 5 * time.Minute
	// markSize is the precision of a backlog.
	markSize = 256 << 10
)

// backlog counts the bytes of the changes that a mirror has not confirmed.
type backlog struct {
	bytes int64
	marks []backlogMark
}

// backlogMark stands for the changes after the previous mark, up to a sequence number.
type backlogMark struct {
	seq   uint64
	bytes int64
}

func (b *backlog) add(seq uint64, bytes int64) {
	if len(b.marks) == 0 || b.marks[len(b.marks)-1].bytes >= markSize {
		b.marks = append(b.marks, backlogMark{})
	}
	last := &b.marks[len(b.marks)-1]
	last.seq, last.bytes, b.bytes = seq, last.bytes+bytes, b.bytes+bytes
}

// confirm removes the changes up to a sequence number, and returns their bytes.
func (b *backlog) confirm(seq uint64) int64 {
	done, before := 0, b.bytes
	for ; done < len(b.marks) && b.marks[done].seq <= seq; done++ {
		b.bytes -= b.marks[done].bytes
	}
	b.marks = slices.Delete(b.marks, 0, done)
	return before - b.bytes
}

func (r *Replica) addUnsynced(bytes int64) {
	r.unsynced.Add(bytes)
	r.cfg.Unsynced.Add(bytes)
}

// otherUnsynced returns the bytes that the primary does not know of, behind which a sync may wait: those of
// other volumes, and of the pool's write logs.
func (r *Replica) otherUnsynced() int64 {
	return r.cfg.Unsynced.Load() - r.unsynced.Load() + r.log.CheckpointsInPool()*timeoutsPerCheckpoint*bytesPerTimeout
}

// lag is what a mirror has yet to do. The primary's mutex guards it.
type lag struct {
	unapplied, unflushed backlog
	otherUnsynced        int64 // as the mirror has last reported it
	// skipped is the newest snapshot that was taken without the mirror since its link began.
	// isLosing is set once the mirror has needed longer for such a snapshot than the next one took to
	// come. debt then counts what hosts write, less half of what the mirror compares.
	skipped  cairn.SnapshotID
	isLosing bool
	debt     int64
	lastEnd  int64 // of the last change that has added to the debt
	// idleTicks counts the runs of the watchdog in which hosts have waited, and progress the bytes
	// that the mirror has handled. Both start again at minProgress.
	idleTicks  int
	progress   int64
	progressed chan struct{} // created by hosts that wait
}

func (l *lag) recordChange(m *message, isSent bool) {
	bytes := int64(len(m.payload))
	if isSent {
		l.unapplied.add(m.seq, bytes)
		l.unflushed.add(m.seq, bytes)
	} else if l.isLosing {
		l.debt += bytes
		if bytes > 0 && m.Start != l.lastEnd { // The mirror will compare the whole unit.
			l.debt += max(0, changes.UnitSize-bytes)
		}
		l.lastEnd = m.End
	}
}

func (l *lag) recordComparison(bytes int64) {
	l.debt = max(0, l.debt-bytes/2)
	l.recordProgress(bytes)
}

func (l *lag) recordProgress(bytes int64) {
	if l.progress += bytes; l.progress >= minProgress {
		l.idleTicks, l.progress = 0, 0
	}
	l.wakeHosts()
}

func (l *lag) wakeHosts() {
	if l.progressed != nil {
		close(l.progressed)
		l.progressed = nil
	}
}

// toleratedTimeouts returns the multiple of Config.Timeout for which hosts wait for the mirror.
func (l *lag) toleratedTimeouts() int {
	return 1 + int(min((l.unflushed.bytes+l.otherUnsynced)/bytesPerTimeout, maxLoadTimeouts))
}

// holdsBackHosts reports whether writes must wait for a mirror that catches up, because it would
// otherwise never finish.
func (l *link) holdsBackHosts() bool {
	isBehind := l.isLive && l.unapplied.bytes > maxLead || !l.isLive && l.debt > maxLead
	return isBehind && !l.isQueued && !l.isAwaited && !l.isBroken && time.Now().After(l.mirror.tooSlowUntil)
}

// throttle returns a channel for which a host's write must wait, or nil. p.mu is held.
func (p *Primary) throttle() <-chan struct{} {
	for _, l := range p.links {
		if l.isQueued && l.unapplied.bytes > maxLead {
			l.isLive = false // As after a new snapshot, another pass finds the writes from now on.
		}
		if l.holdsBackHosts() {
			p.startWatchdog()
			return lazyChannel(&l.progressed)
		}
	}
	return nil
}

// skipSnapshot makes a mirror that is not awaited compare against a new snapshot first. p.mu is held.
func (l *link) skipSnapshot(id cairn.SnapshotID) {
	if !l.peer.IsAsync && slices.Contains(l.p.snapshots, l.skipped) && !slices.Contains(l.state.Snapshots, l.skipped) {
		l.isLosing = true
	}
	l.isLive, l.skipped = false, id
	l.wakeHosts()
}

// startWatchdog schedules a run of watch. p.mu is held.
func (p *Primary) startWatchdog() {
	if !p.isWatching {
		p.isWatching = true
		time.AfterFunc(p.r.cfg.Timeout/ticksPerTimeout, p.watch)
	}
}

// watch runs periodically while ops wait for disks. It ejects mirrors that lag behind the primary,
// and stops a primary that lags behind its mirrors.
func (p *Primary) watch() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isWatching = false
	if p.ctx.Err() != nil {
		return
	}
	factor := 1
	if slices.ContainsFunc(p.ops, func(o *op) bool { return o.kind == opBarrier && o.seq != 0 }) {
		factor = slowTimeouts
	}
	for _, l := range p.links {
		if l.isAwaited {
			l.awaitedTicks++
		}
		if l.progressed != nil {
			if l.idleTicks++; l.idleTicks > ticksPerTimeout*l.toleratedTimeouts() {
				l.mirror.tooSlowUntil = time.Now().Add(tooSlowBackoff)
				l.failLocked(errors.New("is too slow to catch up while hosts write"))
			}
			l.wakeHosts() // Those that still have to wait start the watchdog again.
		}
	}
	for _, o := range p.ops {
		switch isConfirmed := p.isConfirmed(o); {
		case o.seq == 0, o.isLocal && isConfirmed:
			continue
		case o.isLocal:
			if o.mirrorTicks++; o.mirrorTicks == ticksPerTimeout+1 {
				p.isStalled.Store(true)
				signal(p.hasChange)
			}
			p.ejectLaggards(o, factor)
		case !isConfirmed:
			o.sharedTicks++
		case p.members > 1:
			if o.localTicks++; o.localTicks > o.extraTicks()+ticksPerTimeout*patientTimeouts {
				p.failDisk(fmt.Errorf("the disk is more than %s behind the mirrors", patientTimeouts*p.r.cfg.Timeout))
			}
		}
		p.startWatchdog()
	}
}

// extraTicks lets the slower side of a flush take twice as long as the faster one. A long flush on
// both sides shows load, not a fault.
func (o *op) extraTicks() int {
	if o.kind != opFlush {
		return 0
	}
	return min(o.sharedTicks, ticksPerTimeout*slowTimeouts)
}

func (p *Primary) ejectLaggards(o *op, factor int) {
	for _, l := range p.links {
		if !l.isAwaited || l.hasConfirmed(o) {
			continue
		}
		// The op has waited behind the backlog, even if the mirror has flushed that by now.
		o.toleratedTimeouts = max(o.toleratedTimeouts, l.toleratedTimeouts())
		others, timeouts := 1, max(factor, o.toleratedTimeouts)
		for _, other := range p.links {
			// If the primary's own link has failed, all mirrors lag. Ejecting one would release no host,
			// and would leave the volume to the other, which may be lost too.
			if other != l && other.isJoined && !other.isBroken && (!other.isAwaited || other.hasConfirmed(o)) {
				others++
			}
		}
		isSpare := others >= p.set.MinCopies
		if !isSpare {
			timeouts = max(timeouts, patientTimeouts)
		}
		// An op may have waited for other mirrors long before this one joined.
		switch waited := min(o.mirrorTicks, l.awaitedTicks); {
		case waited > o.extraTicks()+ticksPerTimeout*timeouts:
			l.failLocked(fmt.Errorf("is more than %s behind the primary", time.Duration(timeouts)*p.r.cfg.Timeout))
		case waited > ticksPerTimeout && isSpare && !l.isBroken && p.r.cfg.IsSilent != nil && p.r.cfg.IsSilent(l.peer.Node):
			l.failLocked(errors.New("its node does not respond"))
		}
	}
}
