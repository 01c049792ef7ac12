package fsm

// retention limits a history table that several owners append to, so that one owner cannot evict
// another's rows. The table's tally and one of its indexes are keyed by owner.
type retention struct {
	// perOwner is the maximum number of rows per owner. The table's newest perOwner rows are never
	// evicted, regardless of their owner.
	perOwner int
	// total is the maximum number of rows in the table. Above it, the owner with the most rows
	// loses its oldest one.
	total int
}

// ownerKey returns the index key of an owner. The key is never empty, so rows of the owner "" are
// also indexed and counted.
func ownerKey[S ~string](owner S) string { return string(owner) + "\x00" }

// rowToEvict returns the row to remove after the row "added" was appended, or nil. The argument
// "index" selects the index that orders each owner's rows by age. The seq function returns a row's
// position in append order.
func rowToEvict[R any](t table[R], limits retention, index int, added *R, seq func(*R) uint64) (victim *R) {
	if owner := t.raw.tallyKey(added); t.raw.tally.get(owner).rows > limits.perOwner {
		return firstRow(scanIndex(t, index, owner))
	}
	if t.raw.len() <= limits.total {
		return nil
	}
	largest := 0
	t.raw.tally.counts.Ascend(func(owner count) bool {
		if owner.rows > largest {
			if oldest := firstRow(scanIndex(t, index, owner.key)); seq(oldest)+uint64(limits.perOwner) <= seq(added) {
				victim, largest = oldest, owner.rows
			}
		}
		return true
	})
	return victim
}
