package archive

import (
	"archive/tar"
	"cmp"
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Disk is a block volume to send, such as a device. It is sent as a directory tree that contains a
// single image file.
type Disk struct {
	Name   string // name of the image file
	Data   io.ReaderAt
	Size   int64
	Before int64 // size of the base volume; 0 if there is no base
	// Changes lists the changed ranges in order, and may include unchanged data. Without a base,
	// everything outside of them is zero.
	Changes []tree.Difference
	// Version is the stream format; 0 means the newest. Older formats cannot patch a file, so they
	// need Before and Changes as if there were no base.
	Version int
}

// Write writes a stream with the volume's changed ranges.
func (d Disk) Write(ctx context.Context, w io.Writer, label Label) error {
	return writeStream(ctx, w, label, cmp.Or(d.Version, Version), func(s *streamWriter) error {
		if err := s.writeEntry(&tree.Path{}, &tar.Header{Typeflag: tar.TypeDir, Mode: 0o755}, nil); err != nil || d.Size == d.Before && len(d.Changes) == 0 {
			return err
		}
		var found fileDelta
		for _, c := range d.Changes {
			if c.End = min(c.End, d.Size); c.Start < c.End {
				found.addDifference(c)
			}
		}
		records := make(map[string]string)
		parts := found.encodeHolesAndListDataRanges(records)
		if d.Before == 0 {
			// A full stream must not have the holes record, which tells the receiver to patch an
			// existing file.
			delete(records, recordHoles)
		}
		records[recordData], records[recordSize] = parts.String(), strconv.FormatInt(d.Size, 10)
		if d.Version == 1 { // This format has no holes.
			parts, records = extents{{0, d.Size}}, nil
		}
		h := &tar.Header{Typeflag: tar.TypeReg, Mode: 0o600, Size: parts.totalSize()}
		if err := s.writeEntry((&tree.Path{}).Below(d.Name), h, records); err != nil {
			return err
		}
		return s.writeData(parts, d.Data)
	})
}

// DiskReader reads the stream of a volume. It is positioned at the start of the data.
type DiskReader struct {
	Size int64 // size of the volume; 0 if the volume equals the base
	r    *Reader
	file *tar.Header // entry of the image file; nil if Size is 0
}

// Disk returns a reader for a stream that contains a block volume. The stream's only file must be
// the image file with the given name.
func (r *Reader) Disk(name string) (*DiskReader, error) {
	top, err := r.nextEntry()
	if err != nil {
		return nil, err
	}
	if top == nil || top.Typeflag != tar.TypeDir {
		return nil, fmt.Errorf("stream: does not begin with a directory: %w", cairn.ErrCorrupt)
	}
	h, err := r.nextEntry()
	switch {
	case err != nil:
		return nil, err
	case h == nil && r.incremental:
		return &DiskReader{r: r}, nil
	case h == nil:
		return nil, fmt.Errorf("stream: has no volume: %w", cairn.ErrCorrupt)
	}
	if names, err := splitEntryName(h.Name); err != nil || len(names) != 1 || names[0] != name || h.Typeflag != tar.TypeReg || h.PAXRecords[recordGone] != "" {
		return nil, fmt.Errorf("stream: contains %s, but must contain only a volume: %w", tree.Short(h.Name), cairn.ErrCorrupt)
	}
	_, size, err := entryExtents(h)
	return &DiskReader{Size: size, r: r, file: h}, err
}

// Apply reads the stream to its end. It calls the write function for each range that differs from
// the base volume, or from zeros if there is no base. A nil data slice means that the range must be
// zeroed. The slice is valid only until the next call.
func (d *DiskReader) Apply(ctx context.Context, write func(at, length int64, data []byte) error) error {
	if d.file == nil {
		return nil
	}
	parts, size, err := entryExtents(d.file)
	if err != nil {
		return err
	}
	text, changes := d.file.PAXRecords[recordHoles]
	holes, err := parseRanges(text, size)
	if err != nil {
		return err
	}
	if !changes && d.r.incremental { // The stream has the whole file, so every range without data must be zeroed.
		holes = parts.complement(size)
	}
	for _, hole := range holes {
		if err := write(hole.start, hole.size, nil); err != nil {
			return err
		}
	}
	buffer := make([]byte, 1<<20)
	for _, part := range parts {
		for at, end := part.start, part.start+part.size; at < end; {
			if err := ctx.Err(); err != nil {
				return err
			}
			data := buffer[:min(int64(len(buffer)), end-at)]
			if _, err := io.ReadFull(d.r.in, data); err != nil {
				return fmt.Errorf("stream: %w", wrapTruncationError(err))
			}
			if err := write(at, int64(len(data)), data); err != nil {
				return err
			}
			at += int64(len(data))
		}
	}
	h, err := d.r.nextEntry()
	if err == nil && h != nil {
		err = fmt.Errorf("stream: contains %s in addition to the volume: %w", tree.Short(h.Name), cairn.ErrCorrupt)
	}
	return err
}

// entryExtents returns the data ranges that an entry contains and the size of its file.
func entryExtents(h *tar.Header) (extents, int64, error) {
	if _, some := h.PAXRecords[recordSize]; !some {
		return extents{{0, h.Size}}, h.Size, nil
	}
	return parseExtents(h.PAXRecords[recordData], h.PAXRecords[recordSize], h.Size)
}
