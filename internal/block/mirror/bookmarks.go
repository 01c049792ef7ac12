package mirror

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file sets the bookmarks that relate the replicas' records of changes to each other.

// Only a primary that has a record sends these messages, so no mirror of release 0.4.0 receives one.
const (
	kindBookmark   kind = 41 // no answer: a bookmark, and the ranges that it excepts
	kindBookmarks  kind = 42 // query: returns 1 and the bookmarks, or nothing without a record
	kindChanges    kind = 43 // query: returns the range that it has searched, and the changes after a revision
	kindCheckpoint kind = 44 // query: the empty answer follows a checkpoint
	kindRevert     kind = 45 // see revertRequest; the reply is empty if the mirror lacks the data
)

const (
	// unitsPerBookmark limits what a returning mirror compares although it has it.
	unitsPerBookmark = 64
	// maxExceptions keeps a bookmark within a message.
	maxExceptions = 1 << 16
)

func newSeries() changes.Point { return changes.Point{Series: rand.Uint64()} }

// RecordChanges starts the record of changes, unless the replica has one. It must have checksums, and
// hosts may be using it. Release 0.4.0 cannot open it afterwards, and must not run on any of its peers.
func (r *Replica) RecordChanges(ctx context.Context) error {
	if r.RecordsChanges() {
		return nil
	}
	defer r.summing.lock()()
	size := r.cfg.Store.Size()
	if err := growFile(ctx, r.sums, checksum.FileSizeWithChanges(size)); err != nil {
		return err
	}
	var isTracked bool
	if err := r.updateHeader(func(h *header) {
		// A clone that lacks its mark has data without stamps.
		h.Format, isTracked = changesFormat, !r.cfg.IsRewritten && !h.IsUntracked && (h.Admitted != 0 || r.hasNewSums)
	}); err != nil || r.data.Changes() != nil {
		return err
	}
	return r.data.RecordChanges(ctx, func() []drivers.Range { return r.writtenRanges(isTracked) })
}

// RecordsChanges reports whether RecordChanges has nothing left to do.
func (r *Replica) RecordsChanges() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.header.Format == changesFormat && r.data.Changes() != nil
}

// setBookmark does no I/O.
func (r *Replica) setBookmark(b changes.Bookmark, except []drivers.Range) {
	record := r.data.Changes()
	if record == nil {
		return
	}
	except = normalize(except, r.cfg.Store.Size())
	b.Revision = record.SetBookmark(b, except)
	if r.log.Note(encodeBookmark(b, except)); record.NeedsStore() && r.Checksums().Err == nil {
		signal(r.isCrowded)
	}
}

func newBookmarkMessage(b changes.Bookmark, except []drivers.Range) *message {
	return &message{kind: kindBookmark, payload: encodeBookmark(b, except)}
}

func encodeBookmark(b changes.Bookmark, except []drivers.Range) []byte {
	return block.EncodeRanges(changes.AppendBookmarks(nil, b), except)
}

func decodeBookmark(p []byte) (b changes.Bookmark, except []drivers.Range) {
	return changes.ParseBookmarks(p[:changes.BookmarkSize])[0], block.DecodeRanges(p[changes.BookmarkSize:])
}

// countChange sets a bookmark before a change, if one is due. p.mu is held.
func (p *Primary) countChange(r drivers.Range) {
	if p.unmarkedUnits >= p.r.cfg.unitsPerBookmark {
		p.setBookmarkFor(func(l *link) bool { return l.equalBelow == changes.Everywhere })
	}
	p.unmarkedUnits += 1 + int((r.Len()-1)/changes.UnitSize)
}

// setBookmark names the state after all changes that have been sent. A mirror that catches up learns
// how much of that state it has. p.mu is held.
func (p *Primary) setBookmark() {
	p.setBookmarkFor(func(l *link) bool { return l.equalBelow > 0 })
}

func (p *Primary) setBookmarkFor(isIncluded func(*link) bool) {
	if p.unmarkedUnits = 0; p.r.data.Changes() == nil || p.ctx.Err() != nil {
		return
	}
	inProgress := slices.Clone(p.adopting)
	for _, o := range p.ops {
		if o.kind == opWrite && o.seq != 0 && !o.isLocal {
			inProgress = append(inProgress, o.Range)
		}
	}
	p.bookmarked.Number++
	p.r.setBookmark(changes.Bookmark{Point: p.bookmarked, End: changes.Everywhere}, inProgress)
	for _, l := range p.links {
		if l.isLive && isIncluded(l) {
			l.enqueue(newBookmarkMessage(changes.Bookmark{Point: p.bookmarked, End: l.equalBelow}, nil))
		}
	}
}

// pointOf returns the state that a snapshot has, except in some ranges. A snapshot without a usable
// bookmark gets a new name, with which at least the mirror can compare its own versions.
func pointOf(ctx context.Context, record *changes.Record) (_ changes.Point, except block.Ranges) {
	if record == nil {
		return newSeries(), nil
	}
	if all := record.Bookmarks(); len(all) > 0 && all[len(all)-1].End == changes.Everywhere {
		last := all[len(all)-1]
		if except, end, err := record.Since(ctx, last.Revision, drivers.Range{End: changes.Everywhere}); err == nil && end == changes.Everywhere {
			return last.Point, except
		}
	}
	return newSeries(), nil
}

// Changes is like that of checksum.Reader, but returns nil for a mislabeled snapshot.
func (s *source) Changes() *changes.Record {
	if s.IsMislabeled(s.id) {
		return nil
	}
	return s.Reader.Changes()
}

// remoteRecord is the changes.Version of a mirror.
type remoteRecord struct {
	link      *link
	bookmarks []changes.Bookmark
}

// openRecord returns nil if the mirror has no record.
func (l *link) openRecord() (*remoteRecord, error) {
	reply, err := l.query(message{kind: kindBookmarks})
	if len(reply) == 0 {
		return nil, err
	}
	return &remoteRecord{l, changes.ParseBookmarks(reply[1:])}, nil
}

func (r *remoteRecord) Bookmarks() []changes.Bookmark { return r.bookmarks }

func (r *remoteRecord) Since(_ context.Context, after changes.Revision, within drivers.Range) (block.Ranges, int64, error) {
	reply, err := r.link.query(message{kind: kindChanges, Range: within, payload: binary.BigEndian.AppendUint64(nil, uint64(after))})
	if err != nil {
		return nil, 0, err
	}
	ranges := block.DecodeRanges(reply)
	if len(ranges) == 0 || ranges[0].End <= within.Start || ranges[0].End > within.End {
		return nil, 0, protocolError("the mirror lists no changes from %d", within.Start)
	}
	return ranges[1:], ranges[0].End, nil
}

func (f *follower) handleBookmark(m *message) error {
	if len(m.payload) < changes.BookmarkSize {
		return protocolError("a bookmark has %d bytes", len(m.payload))
	}
	f.setBookmark(decodeBookmark(m.payload))
	return nil
}

// answerFromRecord answers kindBookmarks and kindChanges.
func (r *Replica) answerFromRecord(ctx context.Context, m *message) ([]byte, error) {
	record := r.data.Changes()
	switch {
	case record == nil:
		return nil, nil
	case m.kind == kindBookmarks:
		return changes.AppendBookmarks([]byte{1}, record.Bookmarks()...), nil
	case len(m.payload) != 8:
		return nil, protocolError("a revision has %d bytes", len(m.payload))
	}
	changed, end, err := record.Since(ctx, changes.Revision(binary.BigEndian.Uint64(m.payload)), m.Range)
	if err != nil {
		return nil, err
	}
	return block.EncodeRanges(nil, append(block.Ranges{{Start: m.Start, End: end}}, changed...)), nil
}
