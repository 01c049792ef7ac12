package writelog

import "github.com/cairn-storage/cairn/drivers"

// This file asserts the ordering rules of DESIGN.md, apart from the code that maintains them. Each
// check precedes the step that would do harm, and does no I/O. The caller must not hold d.mu.

// assertFits checks that records will not overwrite the superblock or the segment that follows.
func (d *Device) assertFits(segmentSize int64) error {
	if segmentSize > d.cfg.SegmentSize {
		return d.cfg.Violated.Report("write log: a segment grows to %d of %d bytes", segmentSize, d.cfg.SegmentSize)
	}
	return nil
}

// assertAnnounced checks rules 1 and 7 before a direct change of a segment. intent is the segment's
// last one when the change began.
func (d *Device) assertAnnounced(s *segment, way route, r drivers.Range, intent uint64) error {
	d.mu.Lock()
	isAnnounced := !d.super.IsComplete || s.isHot(way, r) && d.logSync.synced >= intent
	d.mu.Unlock()
	if !isAnnounced {
		return d.cfg.Violated.Report("write log: a change at byte %d has no durable intent", r.Start)
	}
	return nil
}

// assertRecordsAreDurable checks rule 1 before the store gets the blocks of a segment.
func (d *Device) assertRecordsAreDurable(s *segment) error {
	d.mu.Lock()
	last, synced := d.logSync.written, d.logSync.synced
	if s != d.current {
		last = d.current.first - 1
	}
	d.mu.Unlock()
	if synced < last {
		return d.cfg.Violated.Report("write log: record %d is applied, but only %d is durable", last, synced)
	}
	return nil
}

// assertStoreIsDurable checks rules 3 and 4 before records stop counting. change is the count of
// storeSync that has replaced them.
func (d *Device) assertStoreIsDurable(change uint64) error {
	if _, synced, _ := d.countsOf(&d.storeSync); synced < change {
		return d.cfg.Violated.Report("write log: records are dropped before change %d of the store is durable", change)
	}
	return nil
}

// assertCanRetire checks rule 4.
func (d *Device) assertCanRetire(s *segment) error {
	if open := s.openChanges.Load(); open > 0 {
		return d.cfg.Violated.Report("write log: a segment retires during %d of its changes", open)
	}
	return d.assertStoreIsDurable(s.lastInStore)
}

// assertSuperblock checks a superblock before it replaces the current one. d.appending is held.
func (d *Device) assertSuperblock(next superblock) error {
	if next.First < d.super.First || next.First > next.Synced+1 {
		return d.cfg.Violated.Report("write log: the first record moves from %d to %d, and %d is durable", d.super.First, next.First, next.Synced)
	}
	return nil
}
