package mirror

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// This file compares a snapshot with one that no longer exists, such as that of the last backup.

// ChangeRecord is implemented by the result of Primary.OpenSnapshot.
type ChangeRecord interface {
	// Mark names the snapshot's contents on all replicas. It returns nil without a record of changes.
	// Backups store marks, so the encoding must not change.
	Mark(ctx context.Context) []byte
	// VisitChangesSince visits the ranges that may differ from a marked snapshot. For an unknown mark,
	// that is everything.
	VisitChangesSince(ctx context.Context, mark []byte, visit func(drivers.Range)) error
	// Written returns the parts of a range that may have data, also if the pool hides the holes.
	Written(ctx context.Context, r drivers.Range) (block.Ranges, error)
}

var _ ChangeRecord = lastingReader{}

func (s *source) Mark(ctx context.Context) []byte { return markOf(ctx, s.Changes()) }

func markOf(ctx context.Context, record *changes.Record) []byte {
	if record == nil {
		return nil
	}
	point, except := pointOf(ctx, record)
	return encodeBookmark(changes.Bookmark{Point: point, End: changes.Everywhere, Revision: 1}, except)
}

func (s *source) VisitChangesSince(ctx context.Context, mark []byte, visit func(drivers.Range)) error {
	return visitChangesSince(ctx, s.Changes(), mark, drivers.Range{End: s.Size()}, visit)
}

// Written omits only what the record and the sums both call zeros.
func (s lastingReader) Written(ctx context.Context, r drivers.Range) (block.Ranges, error) {
	if s.Changes() == nil {
		return block.Ranges{r}, nil
	}
	written, end, err := s.Changes().Since(ctx, 0, r)
	return block.Union(block.AppendRange(written, drivers.Range{Start: end, End: r.End}), s.Nonzero(ctx, r), s.current().p.needsVotes(s.source, r)), err
}

func visitChangesSince(ctx context.Context, record *changes.Record, mark []byte, all drivers.Range, visit func(drivers.Range)) error {
	if record == nil || len(mark) < changes.BookmarkSize {
		visit(all)
		return nil
	}
	bookmark, except := decodeBookmark(mark)
	for difference, err := range changes.Diff(ctx, record, markedVersion{bookmark, except}, all) {
		if err != nil {
			return err
		}
		for _, r := range difference.Ranges {
			visit(r)
		}
	}
	return nil
}

// markedVersion is the changes.Version of a snapshot of which only the mark is left.
type markedVersion struct {
	bookmark changes.Bookmark
	except   block.Ranges
}

func (v markedVersion) Bookmarks() []changes.Bookmark { return []changes.Bookmark{v.bookmark} }

func (v markedVersion) Since(_ context.Context, after changes.Revision, within drivers.Range) (block.Ranges, int64, error) {
	if after == 0 {
		return block.Ranges{within}, within.End, nil
	}
	return v.except.Within(within), within.End, nil
}
