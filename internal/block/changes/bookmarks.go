package changes

import (
	"cmp"
	"context"
	"encoding/binary"
	"iter"
	"math"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// Everywhere is the End of a bookmark that covers the whole volume.
	Everywhere = math.MaxInt64
	// A record has up to maxBookmarks of each kind, but only maxShortLived if it is partial or temporary.
	maxBookmarks, maxShortLived = 256, 8
)

// Point names one state of a volume. The series is random, so that no other history has the name.
type Point struct{ Series, Number uint64 }

// Bookmark states that a replica equals a Point below End, except in units of a later Revision.
type Bookmark struct {
	Point
	End int64
	// IsTemporary is set if the next bookmarks make this one useless.
	IsTemporary bool
	// The record sets these. The bookmark also stands for the Earlier numbers, each a revision earlier.
	Revision Revision
	Earlier  uint64
}

func (b Bookmark) hasKindOf(other Bookmark) bool {
	return b.IsTemporary == other.IsTemporary && (b.End == Everywhere) == (other.End == Everywhere)
}

func (b Bookmark) revisionOf(number uint64) Revision {
	return b.Revision - Revision(b.Number-number)
}

// AppendBookmarks appends their fields as big-endian numbers.
func AppendBookmarks(p []byte, bookmarks ...Bookmark) []byte {
	p, _ = binary.Append(p, binary.BigEndian, bookmarks) // It fails only for a type without a fixed size.
	return p
}

// BookmarkSize is the number of bytes of an encoded bookmark.
const BookmarkSize = 41

// ParseBookmarks reverses AppendBookmarks.
func ParseBookmarks(p []byte) []Bookmark {
	bookmarks := make([]Bookmark, len(p)/BookmarkSize)
	_, _ = binary.Decode(p, binary.BigEndian, bookmarks) // p is long enough.
	return bookmarks
}

// SetBookmark records that the replica now equals a point, except in some ranges of the volume. Those
// must include the changes in progress. It returns the bookmark's revision.
func (r *Record) SetBookmark(b Bookmark, except []drivers.Range) Revision {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.setBookmarkLocked(b, except)
	return r.Now - 1
}

// RepeatBookmark restores a bookmark with its revision, and the changes since the previous one. It does
// nothing if the record was stored after them. The caller must then add all later changes.
func (r *Record) RepeatBookmark(changed []drivers.Range, b Bookmark, except []drivers.Range) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if b.Revision >= r.Now {
		r.Now = b.Revision
		r.addLocked(changed, false)
		r.setBookmarkLocked(b, except)
	}
}

func (r *Record) setBookmarkLocked(b Bookmark, except []drivers.Range) {
	b.Revision, b.Earlier = r.Now, 0
	r.Now++
	r.addLocked(except, false)
	if n := len(r.bookmarks); n > 0 {
		last := r.bookmarks[n-1]
		if last.Series == b.Series && last.Number+1 == b.Number && last.Revision+1 == b.Revision && last.End == b.End && last.hasKindOf(b) {
			b.Earlier = last.Earlier + 1
			r.bookmarks[n-1] = b
			return
		}
	}
	r.makeRoomFor(b)
	r.bookmarks = append(r.bookmarks, b)
}

// makeRoomFor drops the oldest bookmark of a kind that is full, but not the last one that reaches farthest.
func (r *Record) makeRoomFor(added Bookmark) {
	var kind []int
	farthest, limit := -1, maxBookmarks
	for i, b := range r.bookmarks {
		if !b.hasKindOf(added) {
			continue
		}
		if kind = append(kind, i); farthest < 0 || b.End >= r.bookmarks[farthest].End {
			farthest = i
		}
	}
	if added.IsTemporary || added.End != Everywhere {
		limit = maxShortLived
	}
	if len(kind) >= limit {
		oldest := slices.DeleteFunc(kind, func(i int) bool { return i == farthest })[0]
		r.bookmarks = slices.Delete(r.bookmarks, oldest, oldest+1)
	}
}

// Bookmarks returns the bookmarks, oldest first.
func (r *Record) Bookmarks() []Bookmark {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.bookmarks)
}

// Version is the record of a live replica or of a snapshot, on any node.
type Version interface {
	Bookmarks() []Bookmark
	Since(ctx context.Context, after Revision, within drivers.Range) (changed block.Ranges, end int64, err error)
}

// A base is a state that two versions have had below an offset, with its revision in each.
type base struct {
	end  int64
	a, b Revision
}

// commonBases returns the newest bases first. The last one is the empty volume.
func commonBases(as, bs []Bookmark) (bases []base) {
	for _, a := range as {
		for _, b := range bs {
			if n := min(a.Number, b.Number); a.Series == b.Series && a.Number-n <= a.Earlier && b.Number-n <= b.Earlier {
				bases = append(bases, base{min(a.End, b.End), a.revisionOf(n), b.revisionOf(n)})
			}
		}
	}
	slices.SortStableFunc(bases, func(x, y base) int { return cmp.Or(cmp.Compare(y.a, x.a), cmp.Compare(y.b, x.b)) })
	return append(bases, base{end: Everywhere})
}

// Difference has the ranges in which two versions may differ, from the End of the previous one.
type Difference struct {
	Ranges block.Ranges
	End    int64
}

// Diff compares a range of two versions, in order. It yields nothing more after an error.
func Diff(ctx context.Context, a, b Version, within drivers.Range) iter.Seq2[Difference, error] {
	return func(yield func(Difference, error) bool) {
		at := within.Start
		for _, base := range commonBases(a.Bookmarks(), b.Bookmarks()) {
			// Each side continues where it has stopped, so that no page is read twice.
			sides, end := [2]Difference{{End: at}, {End: at}}, min(within.End, base.end)
			for at < end {
				rest := drivers.Range{Start: at, End: end}
				if err := cmp.Or(sides[0].refill(ctx, a, base.a, rest), sides[1].refill(ctx, b, base.b, rest)); err != nil {
					yield(Difference{}, err)
					return
				}
				rest.End = min(sides[0].End, sides[1].End)
				if at = rest.End; !yield(Difference{block.Union(sides[0].Ranges, sides[1].Ranges).Within(rest), at}, nil) {
					return
				}
			}
		}
	}
}

func (d *Difference) refill(ctx context.Context, v Version, after Revision, rest drivers.Range) (err error) {
	if d.End <= rest.Start {
		d.Ranges, d.End, err = v.Since(ctx, after, rest)
	}
	return err
}
