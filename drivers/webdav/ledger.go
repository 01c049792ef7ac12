package webdav

import (
	"fmt"
	"sync"

	"github.com/cairn-storage/cairn"
)

// spaceTracker enforces a replica's size limit. used is the total size of its regular files in
// bytes, including holes and counting hard-linked files once. The pool's Usage reports the same
// number. overhead covers directories, names, partial blocks and properties. The tracker maintains
// two invariants:
//
//	used <= size
//	used + overhead <= size + overheadAllowance(size)
//
// Each write reserves space before it stores data, so concurrent uploads cannot break either
// invariant. A replica that is already over a limit accepts every change that does not increase the
// excess.
//
// A nil spaceTracker enforces no limit.
type spaceTracker struct {
	mu            sync.Mutex
	size          int64
	used          int64
	overhead      int64
	reserved      int64 // file content bytes that writes in progress have reserved
	reservedTotal int64 // content and metadata bytes that writes in progress have reserved
}

// freeAndUsedBytes returns the free and the used bytes as clients see them.
func (l *spaceTracker) freeAndUsedBytes() (available, used int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return max(0, min(l.size-l.used-l.reserved, l.freeBytesWithOverhead())), l.used + l.chargedMetadataBytes()
}

func (l *spaceTracker) freeBytesWithOverhead() int64 {
	return l.size + overheadAllowance(l.size) - l.used - l.overhead - l.reservedTotal
}

func (l *spaceTracker) chargedMetadataBytes() int64 {
	return max(0, l.overhead-overheadAllowance(l.size))
}

// withOverheadReserved reserves space for a change of an entry's metadata, and then calls the do
// function to make the change. The before and after parameters are the old and new metadata sizes
// in bytes.
func (l *spaceTracker) withOverheadReserved(before, after int64, do func() error) error {
	space := l.newReservation(0)
	defer space.cancel()
	if err := space.resize(demand{overhead: after, overheadCredit: before}); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	space.commit()
	return nil
}

// setSizeLimit changes the size limit. If the new limit is below the usage, only writes that need
// no additional space succeed.
func (l *spaceTracker) setSizeLimit(size int64) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.size = size
}

// subtractUsage subtracts the bytes and overhead of removed entries from the usage.
func (l *spaceTracker) subtractUsage(bytes, overhead int64) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used -= bytes
	l.overhead -= overhead
}

// demand is the space that a write adds, and the space that it frees (its credit) by replacing an
// entry.
type demand struct {
	bytes, credit            int64
	overhead, overheadCredit int64
}

// requiredSpace returns the additional bytes that the write needs: for file contents alone, and
// including metadata overhead.
func (d demand) requiredSpace() (bytes, total int64) {
	return max(0, d.bytes-d.credit), max(0, d.bytes-d.credit+d.overhead-d.overheadCredit)
}

// reservation is the space reserved by one write in progress.
type reservation struct {
	tracker *spaceTracker
	demand
	// top is the estimated metadata space, in bytes, of the top file or directory of a write. It
	// excludes the entries below. The commit replaces the estimate with the exact value.
	top int64
}

// newReservation returns an empty reservation for a write. credit is the number of bytes that the
// write will free by replacing a file.
func (l *spaceTracker) newReservation(credit int64) *reservation {
	return &reservation{tracker: l, demand: demand{credit: credit}}
}

// grow reserves n bytes more, or returns cairn.ErrNoSpace and leaves the reservation as it is.
func (r *reservation) grow(n int64) error {
	next := r.demand
	next.bytes += n
	return r.resize(next)
}

// reserveEntryOverhead reserves the metadata space of one file or directory. The first call must be
// for the root of the written tree.
func (r *reservation) reserveEntryOverhead(overhead int64) error {
	if r.overhead == 0 {
		r.top = overhead
	}
	next := r.demand
	next.overhead += overhead
	return r.resize(next)
}

func (r *reservation) resize(next demand) error {
	l := r.tracker
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	bytes, total := r.requiredSpace()
	nextBytes, nextTotal := next.requiredSpace()
	if more := nextBytes - bytes; more > 0 && more > l.size-l.used-l.reserved {
		return fmt.Errorf("share is full: %s used of %s and %s being written, this needs %s more; delete files or extend the share: %w",
			cairn.FormatSize(l.used), cairn.FormatSize(l.size), cairn.FormatSize(l.reserved), cairn.FormatSize(more), cairn.ErrNoSpace)
	}
	if more := nextTotal - total; more > 0 && more > l.freeBytesWithOverhead() {
		return fmt.Errorf("share is full: of its %s, file contents use %s, and folders, partial blocks and properties use %s; delete files or extend the share: %w",
			cairn.FormatSize(l.size), cairn.FormatSize(l.used), cairn.FormatSize(l.chargedMetadataBytes()), cairn.ErrNoSpace)
	}
	l.reserved += nextBytes - bytes
	l.reservedTotal += nextTotal - total
	r.demand = next
	return nil
}

// commit converts the reservation into used space, and subtracts the space of the entry that the
// write replaced.
func (r *reservation) commit() { r.releaseAndAddUsage(r.bytes-r.credit, r.overhead-r.overheadCredit) }

// cancel releases the reservation. It does nothing after commit.
func (r *reservation) cancel() { r.releaseAndAddUsage(0, 0) }

func (r *reservation) releaseAndAddUsage(used, overhead int64) {
	l := r.tracker
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	bytes, total := r.requiredSpace()
	l.used, l.overhead = l.used+used, l.overhead+overhead
	l.reserved, l.reservedTotal = l.reserved-bytes, l.reservedTotal-total
	r.demand, r.top = demand{}, 0
}
