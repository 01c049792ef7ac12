package webdav

import (
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn"
)

// ledger holds a replica to its size. used is the sum of the sizes of its regular files in bytes,
// each file once however many names it has, and with its holes. The pool's Usage reports the same.
// overhead is the rest: directories, names, partial blocks and properties. Two rules hold:
//
//	used <= size
//	used + overhead <= size + allowance(size)
//
// A write reserves before it stores, so any number of uploads together keep to both. A replica that
// breaks a rule already accepts every change that does not make it worse.
//
// The nil ledger limits nothing.
type ledger struct {
	mu            sync.Mutex
	size          int64
	used          int64
	overhead      int64
	reserved      int64 // under the first rule
	reservedTotal int64 // under the second rule
}

// quota returns the free and the used bytes as clients see them.
func (l *ledger) quota() (available, used int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(0, min(l.size-l.used-l.reserved, l.totalFree())), l.used + l.chargedOverhead()
}

func (l *ledger) totalFree() int64 {
	return l.size + allowance(l.size) - l.used - l.overhead - l.reservedTotal
}

func (l *ledger) chargedOverhead() int64 { return max(0, l.overhead-allowance(l.size)) }

// change runs do, which turns an overhead of before into one of after, if that fits.
func (l *ledger) change(before, after int64, do func() error) error {
	room := l.reserve(0)
	defer room.drop()
	if err := room.set(demand{overhead: after, overheadCredit: before}); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	room.book()
	return nil
}

// resize changes the limit. It may be below what is used: then only writes that need no room go on.
func (l *ledger) resize(size int64) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.size = size
}

// free books bytes that are gone.
func (l *ledger) free(bytes, overhead int64) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used -= bytes
	l.overhead -= overhead
}

// demand is what a write adds, and the credit for the entry that it replaces.
type demand struct {
	bytes, credit            int64
	overhead, overheadCredit int64
}

// held returns what the demand needs under each rule.
func (d demand) held() (bytes, total int64) {
	return max(0, d.bytes-d.credit), max(0, d.bytes-d.credit+d.overhead-d.overheadCredit)
}

// reservation is the space of one write in progress.
type reservation struct {
	ledger *ledger
	demand
	// top is the part of overhead that estimates the entry itself, without those below it. The
	// commit replaces it with the exact value.
	top int64
}

// reserve begins a reservation of nothing.
func (l *ledger) reserve(credit int64) *reservation {
	return &reservation{ledger: l, demand: demand{credit: credit}}
}

// grow reserves n bytes more, or returns cairn.ErrNoSpace and leaves the reservation as it is.
func (r *reservation) grow(n int64) error {
	next := r.demand
	next.bytes += n
	return r.set(next)
}

// addEntry reserves the overhead of an entry. The first call is for the top of what is written.
func (r *reservation) addEntry(overhead int64) error {
	if r.overhead == 0 {
		r.top = overhead
	}
	next := r.demand
	next.overhead += overhead
	return r.set(next)
}

func (r *reservation) set(next demand) error {
	l := r.ledger
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	bytes, total := r.held()
	nextBytes, nextTotal := next.held()
	if more := nextBytes - bytes; more > 0 && more > l.size-l.used-l.reserved {
		return fmt.Errorf("share is full: %s used of %s and %s being written, this needs %s more; delete files or extend the share: %w",
			cairn.FormatSize(l.used), cairn.FormatSize(l.size), cairn.FormatSize(l.reserved), cairn.FormatSize(more), cairn.ErrNoSpace)
	}
	if more := nextTotal - total; more > 0 && more > l.totalFree() {
		return fmt.Errorf("share is full: of its %s, file contents use %s, and folders, partial blocks and properties use %s; delete files or extend the share: %w",
			cairn.FormatSize(l.size), cairn.FormatSize(l.used), cairn.FormatSize(l.chargedOverhead()), cairn.ErrNoSpace)
	}
	l.reserved += nextBytes - bytes
	l.reservedTotal += nextTotal - total
	r.demand = next
	return nil
}

// book turns the reservation into used bytes: the write has replaced what it had credit for.
func (r *reservation) book() { r.end(r.bytes-r.credit, r.overhead-r.overheadCredit) }

// drop gives up what is not booked.
func (r *reservation) drop() { r.end(0, 0) }

func (r *reservation) end(used, overhead int64) {
	l := r.ledger
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	bytes, total := r.held()
	l.used, l.overhead = l.used+used, l.overhead+overhead
	l.reserved, l.reservedTotal = l.reserved-bytes, l.reservedTotal-total
	r.demand, r.top = demand{}, 0
}
