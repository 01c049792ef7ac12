package pieces

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"path"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Entry is a piece, or a directory of pieces.
type Entry struct {
	level  int // 0 for a piece
	offset int64
}

// topLevel is the level of the directory that has all pieces.
const topLevel = 4

func spanOf(level int) int64 {
	return [topLevel + 1]int64{Size, 1 << 30, 16 << 30, 256 << 30, math.MaxInt64}[level]
}

func entryAt(level int, offset int64) Entry { return Entry{level, offset - offset%spanOf(level)} }

func (e Entry) covers() drivers.Range {
	return drivers.Range{Start: e.offset, End: e.offset + spanOf(e.level)}
}

// End returns the offset after the last piece that e can have.
func (e Entry) End() int64 { return e.covers().End }

// name has leading zeros, so that restic's order is that of the offsets.
func (e Entry) name() string {
	if e.level == topLevel {
		return "pieces"
	}
	return fmt.Sprintf("%019d", e.offset)
}

// Path returns the absolute path of e in a backup.
func (e Entry) Path() string {
	if e.level == topLevel {
		return "/" + e.name()
	}
	return entryAt(e.level+1, e.offset).Path() + "/" + e.name()
}

// children yields the entries of a directory in order.
func (m *Manifest) children(dir Entry) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		for i, end := m.overlapping(dir.covers()); i < end; {
			child := entryAt(dir.level-1, m.Offsets[i])
			if !yield(child) {
				return
			}
			_, i = m.overlapping(child.covers())
		}
	}
}

// Split returns directories that together have each piece once. None has more than maxBytes of
// pieces, unless it is of the lowest level.
func (m *Manifest) Split(maxBytes int64) []Entry { return m.split(Entry{level: topLevel}, maxBytes) }

func (m *Manifest) split(dir Entry, maxBytes int64) (parts []Entry) {
	if first, end := m.overlapping(dir.covers()); first < end && (dir.level == 1 || int64(end-first)*Size <= maxBytes) {
		return []Entry{dir}
	}
	for child := range m.children(dir) {
		parts = append(parts, m.split(child, maxBytes)...)
	}
	return parts
}

// Extract calls write for each piece in a tar archive of a directory. It fails unless the archive has
// exactly the manifest's pieces: "restic dump" exits with 0 after a directory that it cannot read.
func (m *Manifest) Extract(dir Entry, archive io.Reader, write func(data []byte, offset int64) error) error {
	files, buffer := tar.NewReader(archive), make([]byte, Size)
	for next, end := m.overlapping(dir.covers()); ; next++ {
		file, err := files.Next()
		for err == nil && file.Typeflag == tar.TypeDir {
			file, err = files.Next()
		}
		switch {
		case errors.Is(err, io.EOF) && next == end:
			return nil
		case err != nil && !errors.Is(err, io.EOF):
			return err
		case next == end:
			return fmt.Errorf("its manifest lacks the file %.100q: %w", file.Name, cairn.ErrCorrupt)
		}
		want := m.pieceAt(m.Offsets[next])
		if err != nil || path.Base(file.Name) != entryAt(0, want.Start).name() || file.Size != want.Len() {
			return fmt.Errorf("is incomplete: it lacks the data at byte %d; use another one: %w", want.Start, cairn.ErrCorrupt)
		}
		if _, err := io.ReadFull(files, buffer[:file.Size]); err != nil {
			return err
		}
		if err := write(buffer[:file.Size], want.Start); err != nil {
			return err
		}
	}
}
