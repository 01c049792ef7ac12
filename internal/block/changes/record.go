// Package changes records which parts of a replica have changed, so that two versions of a volume can
// be compared without reading them. DESIGN.md has the invariant and the format.
package changes

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// UnitSize is the number of bytes that share a revision.
	UnitSize = 64 << 10
	// With crowded changes in memory, a record asks for a checkpoint. With twice as many, it gives up
	// precision instead of memory.
	crowded = 1 << 17
)

// Revision is a time on the clock of one record. A unit of revision 0 has always been zeros.
type Revision uint64

// Pages stores the pages of a record. They need not be initialized.
type Pages interface {
	ReadPage(ctx context.Context, p []byte, index int64) error
	WritePage(ctx context.Context, p []byte, index int64) error
}

// Config configures a Record. Pages and Logger are required.
type Config struct {
	Pages  Pages
	Logger *slog.Logger
	// Violated receives the broken invariants. It may be nil.
	Violated block.ViolationHandler
	Shape    Shape
}

// Record has the revision of the last change to each unit of one version of a replica. It is safe
// for concurrent use. Only Since and Store wait for the disk.
type Record struct {
	tree tree

	mu sync.Mutex
	head
	bookmarks []Bookmark // oldest first
	// These have the changes that the tree lacks. A running Store has taken the second ones.
	recent, storing map[change]Revision
}

// head precedes the bookmarks in their encoding.
type head struct {
	Now  Revision // above that of all bookmarks
	Root ref
}

// MaxHeadSize limits the result of Store.
const MaxHeadSize = 12 << 10

// A change covers whole units.
type change struct {
	drivers.Range
	isTrim bool
}

// New returns the record of a volume that has only zeros.
func New(cfg Config) *Record {
	return &Record{tree: newTree(cfg), head: head{Now: 1}, recent: make(map[change]Revision)}
}

// Open returns the record whose head Store has returned.
func Open(cfg Config, encoded []byte) (*Record, error) {
	r := New(cfg)
	n, err := binary.Decode(encoded, binary.BigEndian, &r.head)
	if err != nil {
		return nil, fmt.Errorf("record of changes: %w: %w", err, cairn.ErrCorrupt)
	}
	r.bookmarks = ParseBookmarks(encoded[n:])
	return r, nil
}

// Start adds the ranges in which a new record's volume may have data. Other calls wait meanwhile.
func (r *Record) Start(written func() []drivers.Range) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addLocked(written(), false)
}

// Add records that ranges of the volume are about to change, or may have. Like AddTrim and AddAll,
// it does nothing for a nil record.
func (r *Record) Add(ranges ...drivers.Range) { r.add(ranges, false) }

// AddTrim is like Add for a range that becomes zeros.
func (r *Record) AddTrim(trimmed drivers.Range) { r.add([]drivers.Range{trimmed}, true) }

// AddAll records that anything may have changed, also beyond the end of a truncated volume.
func (r *Record) AddAll() { r.Add(drivers.Range{End: Everywhere}) }

func (r *Record) add(ranges []drivers.Range, isTrim bool) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addLocked(ranges, isTrim)
}

func (r *Record) addLocked(ranges []drivers.Range, isTrim bool) {
	unit := r.tree.spans[0]
	if len(r.recent) >= 2*crowded {
		unit = r.tree.spans[1]
	}
	for _, part := range ranges {
		if part.End = min(part.End, r.tree.spans[depth]); part.Len() > 0 {
			r.recent[change{drivers.Range{Start: part.Start / unit * unit, End: (part.End + unit - 1) / unit * unit}, isTrim}] = r.Now
		}
	}
}

// NeedsStore reports whether the record will soon lose precision without a Store.
func (r *Record) NeedsStore() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.recent) >= crowded
}

// Since returns the parts of a range that may have changed after a revision. It reads a limited
// number of pages, so the result covers the range only up to end. It fails only if ctx is done.
func (r *Record) Since(ctx context.Context, after Revision, within drivers.Range) (changed block.Ranges, end int64, err error) {
	root, recent := r.unstoredSince(after, within)
	s := &search{tree: &r.tree, after: after, within: within}
	s.visit(ctx, node{ref: root, level: depth})
	return block.Union(s.found, recent).Within(s.within), s.within.End, ctx.Err()
}

// unstoredSince returns the root of the tree, and the changes that the tree lacks.
func (r *Record) unstoredSince(after Revision, within drivers.Range) (root ref, recent []drivers.Range) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, unstored := range []map[change]Revision{r.recent, r.storing} {
		for c, revision := range unstored {
			// What a trim changes has been written after revision 0 anyway.
			if revision > after && overlap(c.Range, within) && (after > 0 || !c.isTrim) {
				recent = append(recent, c.Range)
			}
		}
	}
	return r.Root, recent
}

// Store writes all changes so far, and calls makeDurable for the pages. It returns the head, which
// the caller must store after that. The previous head stays valid. Calls must not overlap.
func (r *Record) Store(ctx context.Context, makeDurable func() error) (encoded []byte, err error) {
	r.mu.Lock()
	next, bookmarks, storing := r.head, slices.Clone(r.bookmarks), r.recent
	r.recent, r.storing = make(map[change]Revision), storing
	r.mu.Unlock()
	if next.Root, err = r.tree.update(ctx, next.Root, storing); err == nil {
		err = r.tree.assertHead(next, bookmarks, storing)
	}
	if err == nil {
		err = makeDurable()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.storing = nil; err != nil {
		maps.Copy(storing, r.recent)
		r.recent = storing
		return nil, err
	}
	r.Root = next.Root
	encoded, err = binary.Append(nil, binary.BigEndian, next)
	return AppendBookmarks(encoded, bookmarks...), err
}

func overlap(a, b drivers.Range) bool { return a.Start < b.End && b.Start < a.End }
