package mirror

import "github.com/cairn-storage/cairn/internal/block"

// This file asserts the invariants of DESIGN.md, apart from the code that maintains them. Each check
// precedes the step that would do harm, so a violation leaves the disk as a crash would. The
// layers below have a file like this one, and stop the replica in the same way.

// Violation returns the broken invariant that has stopped the replica, or nil. Such a replica neither
// leads nor follows until it is opened again.
func (r *Replica) Violation() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.violation
}

func (r *Replica) stopOnViolation(format string, args ...any) error {
	return r.handleViolation(block.NewViolation(format, args...))
}

// handleViolation stops the replica, and returns its first violation.
func (r *Replica) handleViolation(violation error) error {
	r.mu.Lock()
	if r.violation == nil {
		r.violation = violation
	}
	err := r.violation
	r.endSession(err)
	r.mu.Unlock()
	if r.cfg.Failed != nil {
		r.cfg.Failed()
	}
	return err
}

// assertChange checks that catching up would find a change, and that no snapshot has a part of it.
func (r *Replica) assertChange(m *message) error {
	r.mu.Lock()
	settled := r.header.Settled
	r.mu.Unlock()
	switch stamp := r.stamps.lowest(m.Range); {
	case stamp < m.era:
		return r.stopOnViolation("a change of era %x at byte %d has only stamp %x", m.era, m.Start, stamp)
	case m.seq != 0 && m.era <= settled:
		return r.stopOnViolation("a change of era %x at byte %d follows settled era %x", m.era, m.Start, settled)
	}
	return r.assertSnapshotIsAtomic()
}

// assertSnapshotIsAtomic is called when a change or a snapshot starts.
func (r *Replica) assertSnapshotIsAtomic() error {
	if r.isSnapshotting.Load() && r.changes.Load() > 0 {
		return r.stopOnViolation("a change overlaps a snapshot")
	}
	return nil
}

// assertHeader checks a header before it replaces another.
func (r *Replica) assertHeader(old, next header) error {
	switch {
	case next.Term < old.Term:
		return r.stopOnViolation("the term falls from %d to %d", old.Term, next.Term)
	case next.Settled < old.Settled && !next.IsAltered:
		return r.stopOnViolation("the settled era falls from %x to %x", old.Settled, next.Settled)
	case next.Settled > old.Settled && next.Settled.term() != next.Term:
		return r.stopOnViolation("era %x settles in term %d", next.Settled, next.Term)
	case next.Summed > next.Settled:
		return r.stopOnViolation("summed era %x is above settled era %x", next.Summed, next.Settled)
	}
	return nil
}

// assertAcknowledgement checks that an op is on all that the cluster counts as members, and that those
// are enough. p.mu is held.
func (p *Primary) assertAcknowledgement(o *op) error {
	copies := 1
	for _, peer := range p.set.Peers {
		if !peer.IsMember {
			continue
		}
		if m := p.mirrors[peer.Replica]; m == nil || m.link == nil || !m.link.hasConfirmed(o) {
			return p.r.stopOnViolation("request %d is acknowledged without member %s", o.seq, peer.Replica)
		}
		copies++
	}
	if copies < p.set.MinCopies && !o.isInternal {
		return p.r.stopOnViolation("request %d is acknowledged with %d of %d copies", o.seq, copies, p.set.MinCopies)
	}
	return nil
}
