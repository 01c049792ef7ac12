package fsm

// retention bounds a journal that several owners append to, so that one owner cannot evict the rows
// of another. The journal's tally and one of its indexes have the owner as their key.
type retention struct {
	// perOwner is how many rows an owner keeps at most. That many of the journal's newest rows are
	// never evicted, whoever owns them.
	perOwner int
	// total bounds the journal. Beyond it, the owner with the most rows loses its oldest one.
	total int
}

// ownerKey is never empty, so the rows of the owner "" are indexed and counted, too.
func ownerKey[S ~string](owner S) string { return string(owner) + "\x00" }

// evictable returns the row to remove after the row added was appended, or nil. index sorts the rows
// of each owner by age, and seq numbers all rows in the order in which they were appended.
func evictable[R any](t *table[R], keep retention, index int, added *R, seq func(*R) uint64) (victim *R) {
	if owner := t.counted(added); t.tally.get(owner).rows > keep.perOwner {
		return first(t.by(index, owner))
	}
	if t.len() <= keep.total {
		return nil
	}
	largest := 0
	t.tally.counts.Ascend(func(owner count) bool {
		if owner.rows > largest {
			if oldest := first(t.by(index, owner.key)); seq(oldest)+uint64(keep.perOwner) <= seq(added) {
				victim, largest = oldest, owner.rows
			}
		}
		return true
	})
	return victim
}
