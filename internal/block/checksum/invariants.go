package checksum

import "slices"

// This file asserts the invariants of DESIGN.md, apart from the code that maintains them. Each check
// precedes the step that would do harm, and does no I/O. The caller must not hold t.mu.

// assertSumsAreDurable checks invariant 1 before the superblock of a checkpoint is written. dirty has
// the pages that were dirty when the checkpoint began.
func (t *table) assertSumsAreDurable(checkpoint uint64, dirty []int64) error {
	t.mu.Lock()
	unwritten := slices.IndexFunc(dirty, func(index int64) bool {
		p := t.dirty[index]
		return p != nil && p.writtenIn < checkpoint
	})
	isSynced := t.syncedIn >= checkpoint
	t.mu.Unlock()
	switch {
	case unwritten >= 0:
		return t.violated.Report("checksums: checkpoint %d lacks the page for byte %d", checkpoint, dirty[unwritten]*t.pageSpan)
	case !isSynced:
		return t.violated.Report("checksums: checkpoint %d has not synced its pages", checkpoint)
	}
	return nil
}

// assertSuperblock checks a superblock before it replaces another. A new layout would move pages.
func (t *table) assertSuperblock(old, next superblock) error {
	switch {
	case next.checkpoint < old.checkpoint:
		return t.violated.Report("checksums: the checkpoint falls from %d to %d", old.checkpoint, next.checkpoint)
	case old.layout != withoutChanges && next.layout != old.layout:
		return t.violated.Report("checksums: the layout changes from %d to %d", old.layout, next.layout)
	}
	return nil
}

// assertLayoutIsStored checks that the pages of the record of changes cannot be misread as sums.
func (t *table) assertLayoutIsStored() error {
	t.mu.Lock()
	isStored := t.stored.layout == t.layout && !t.isLayoutUnsynced
	t.mu.Unlock()
	if !isStored {
		return t.violated.Report("checksums: the record of changes is written before its layout")
	}
	return nil
}
