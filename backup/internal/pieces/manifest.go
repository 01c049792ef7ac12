// Package pieces presents a snapshot of a volume as a tree of files, of which restic reads only the
// changed ones. ../../DESIGN.md has the format.
package pieces

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// Size is the length of each piece but the last one of a volume.
	Size = 4 << 20
	// ManifestFile is the name of the manifest in a backup.
	ManifestFile = "manifest.json"
	// SearchStep limits the memory that a search for data needs.
	SearchStep = 1 << 30

	format = 1
	// maxEarlierMarks is the number of backups that a replica can miss without causing a full one.
	maxEarlierMarks = 7
)

// Manifest lists the pieces of a backup. The rest of the volume is zero.
type Manifest struct {
	Format int   `json:"format"`
	Size   int64 `json:"size"`
	// FullAt is the time of the last backup that has read all data. That one had Version 1.
	FullAt  time.Time `json:"full_at"`
	Version int64     `json:"version"`
	// Mark names the snapshot in the volume's record of changes.
	Mark []byte `json:"mark,omitempty"`
	// EarlierMarks are those of the previous versions, newest first.
	EarlierMarks [][]byte `json:"earlier_marks,omitempty"`
	// Offsets is sorted. Versions has, for each piece, the Version that last changed it.
	Offsets  []int64 `json:"offsets"`
	Versions []int64 `json:"versions"`
}

// ChangeRecord is implemented by the snapshots of synchronous volumes.
type ChangeRecord interface {
	Mark(ctx context.Context) []byte
	VisitChangesSince(ctx context.Context, mark []byte, visit func(drivers.Range)) error
}

// NewManifest describes a full backup of the first size bytes of a snapshot.
func NewManifest(ctx context.Context, disk drivers.VolumeReader, size int64, at time.Time) (*Manifest, error) {
	m := &Manifest{Format: format, Size: size, FullAt: at.UTC(), Version: 1, Offsets: []int64{}}
	if record, ok := disk.(ChangeRecord); ok {
		m.Mark = record.Mark(ctx)
	}
	for step := range (block.Ranges{{End: size}}).Pieces(SearchStep) {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		data, err := disk.DataRanges(step)
		if err != nil {
			return nil, err
		}
		for r := range block.Union(data).Within(step).Pieces(Size) {
			if start, n := r.Start/Size*Size, len(m.Offsets); n == 0 || m.Offsets[n-1] != start {
				m.Offsets = append(m.Offsets, start)
			}
		}
	}
	m.Versions = slices.Repeat([]int64{1}, len(m.Offsets))
	return m, nil
}

// WithParent returns a copy of m in which only the unchanged pieces have the versions of parent.
func (m *Manifest) WithParent(ctx context.Context, parent *Manifest, record ChangeRecord) (*Manifest, error) {
	child := *m
	child.FullAt, child.Version = parent.FullAt, parent.Version+1
	child.Versions = slices.Repeat([]int64{child.Version}, len(m.Offsets))
	marks := append([][]byte{parent.Mark}, parent.EarlierMarks...)
	child.EarlierMarks = marks[:min(len(marks), maxEarlierMarks)]
	// A replica knows no mark of the time when it was away. A piece is also unchanged if both the
	// snapshot and the parent still have its data of an earlier mark.
	for age, mark := range marks {
		isChanged := make([]bool, len(m.Offsets))
		err := record.VisitChangesSince(ctx, mark, func(r drivers.Range) {
			for i, end := m.overlapping(r); i < end; i++ {
				isChanged[i] = true
			}
		})
		if err != nil {
			return nil, err
		}
		if !slices.Contains(isChanged, false) {
			continue
		}
		for i, offset := range m.Offsets {
			j, ok := slices.BinarySearch(parent.Offsets, offset)
			if ok && !isChanged[i] && parent.pieceAt(offset) == m.pieceAt(offset) && parent.Versions[j] <= parent.Version-int64(age) {
				child.Versions[i] = parent.Versions[j]
			}
		}
		break
	}
	return &child, nil
}

// ParseManifest decodes and validates the contents of ManifestFile.
func ParseManifest(text []byte) (*Manifest, error) {
	var m Manifest
	if err := json.Unmarshal(text, &m); err != nil {
		return nil, fmt.Errorf("%s: %w: %w", ManifestFile, err, cairn.ErrCorrupt)
	}
	if m.Format != format {
		return nil, fmt.Errorf("%s: has format %d; use a newer release: %w", ManifestFile, m.Format, cairn.ErrNotSupported)
	}
	if len(m.Versions) != len(m.Offsets) {
		return nil, fmt.Errorf("%s: has %d versions for %d pieces: %w", ManifestFile, len(m.Versions), len(m.Offsets), cairn.ErrCorrupt)
	}
	previous := int64(-1)
	for i, offset := range m.Offsets {
		if offset <= previous || offset >= m.Size || offset%Size != 0 || m.Versions[i] > m.Version {
			return nil, fmt.Errorf("%s: the piece at %d is invalid: %w", ManifestFile, offset, cairn.ErrCorrupt)
		}
		previous = offset
	}
	return &m, nil
}

// Data returns the bytes that the pieces cover.
func (m *Manifest) Data() (data block.Ranges) {
	for _, offset := range m.Offsets {
		data = block.AppendRange(data, m.pieceAt(offset))
	}
	return data
}

func (m *Manifest) pieceAt(offset int64) drivers.Range {
	return drivers.Range{Start: offset, End: min(offset+Size, m.Size)}
}

// overlapping returns the indexes of the pieces that overlap a range.
func (m *Manifest) overlapping(r drivers.Range) (first, end int) {
	first, _ = slices.BinarySearch(m.Offsets, r.Start/Size*Size)
	end, _ = slices.BinarySearch(m.Offsets, r.End)
	return first, end
}
