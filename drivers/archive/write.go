package archive

import (
	"archive/tar"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// maxLinkTarget is the longest path that a hard link entry may refer to. archive/tar cannot read a
// header larger than 1 MiB.
const maxLinkTarget = 256 << 10

// streamWriter is a diffHandler that writes a tar stream. The stream contains all directories that
// were compared, but only those other entries that have changed.
type streamWriter struct {
	ctx     context.Context
	w       *tar.Writer
	version int
	entries int
	level   int // depth of the stream's current directory
	omitted omissions
}

// Write writes a stream with the changes from d.Base to d.Tree, in the given format version.
func (d Diff) Write(ctx context.Context, w io.Writer, label Label, version int) error {
	return writeStream(ctx, w, label, version, func(s *streamWriter) error { return d.compare(ctx, version, s) })
}

// writeStream writes the header entry, calls writeEntries, and writes the trailer.
func writeStream(ctx context.Context, w io.Writer, label Label, version int, writeEntries func(*streamWriter) error) error {
	s := &streamWriter{ctx: ctx, w: tar.NewWriter(w), version: version}
	head := &tar.Header{Name: headerEntryName(version), PAXRecords: map[string]string{recordTo: label.Tree}}
	if label.Base != "" {
		head.PAXRecords[recordFrom] = label.Base
	}
	if err := s.writeHeader(head); err != nil {
		return err
	}
	if err := writeEntries(s); err != nil {
		return err
	}
	end := &tar.Header{Name: streamEnd, PAXRecords: map[string]string{recordCount: strconv.Itoa(s.entries + 1)}}
	if left := s.omitted.String(); left != "" {
		end.PAXRecords[recordLeft] = left
	}
	if err := s.writeHeader(end); err != nil {
		return err
	}
	return s.w.Close()
}

// onRemoved writes an entry for a removed name. For a removed directory, it does not list the
// contents.
func (s *streamWriter) onRemoved(at *tree.Path) error {
	return s.writeEntry(at, &tar.Header{}, map[string]string{recordGone: "1"})
}

// onSocket sends a socket only in the Exact stream format. Other formats omit it, and tell the
// receiver to remove any old entry of that name.
func (s *streamWriter) onSocket(n *tree.Node, at, first *tree.Path, same bool) error {
	if s.version != Exact {
		s.omitted.add(at, "a socket")
	}
	switch {
	case same:
		return nil
	case s.version == Exact:
		return s.onFile(n, at, first, nil)
	}
	return s.onRemoved(at)
}

func (s *streamWriter) onDirectory(at *tree.Path, dir *tree.Dir, st *unix.Stat_t, _ bool) error {
	h := statToHeader(st)
	h.Typeflag = tar.TypeDir
	records, err := s.xattrRecords(at, dir.FD())
	if err != nil {
		return fmt.Errorf("%s: %w", tree.Short(at.String()), err)
	}
	return s.writeEntry(at, h, records)
}

func (s *streamWriter) onFile(n *tree.Node, at, first *tree.Path, before *tree.Dir) (err error) {
	h := statToHeader(&n.Stat)
	if first != at {
		name := first.String()
		switch {
		case len(name) <= maxLinkTarget:
			h.Typeflag, h.Linkname = tar.TypeLink, treePrefix+name
			return s.writeEntry(at, h, nil)
		case s.version == Exact:
			return fmt.Errorf("%s: a hard link whose first path has %d bytes: %w", tree.Short(at.String()), len(name), cairn.ErrNotSupported)
		} // The link target's path is too long, so formats other than Exact send the hard link as a separate file.
	}
	var records map[string]string
	switch n.Stat.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		if err := s.sendFile(n, at, h, before); err != nil {
			return fmt.Errorf("%s: %w", tree.Short(at.String()), err)
		}
		return nil
	case unix.S_IFLNK:
		h.Typeflag = tar.TypeSymlink
		if h.Linkname, err = tree.Readlink(n.Dir.FD(), n.Name); err != nil {
			return err
		}
	case unix.S_IFIFO:
		h.Typeflag = tar.TypeFifo
	case unix.S_IFSOCK:
		h.Typeflag, records = tar.TypeFifo, map[string]string{recordSocket: "1"}
	case unix.S_IFCHR:
		h.Typeflag = tar.TypeChar
	case unix.S_IFBLK:
		h.Typeflag = tar.TypeBlock
	default:
		return fmt.Errorf("%s: file type %o is unknown: %w", tree.Short(at.String()), n.Stat.Mode&unix.S_IFMT, cairn.ErrNotSupported)
	}
	h.Devmajor, h.Devminor = int64(unix.Major(n.Stat.Rdev)), int64(unix.Minor(n.Stat.Rdev))
	return s.writeEntry(at, h, records)
}

func statToHeader(st *unix.Stat_t) *tar.Header {
	return &tar.Header{Mode: int64(st.Mode & 0o7777), Uid: int(st.Uid), Gid: int(st.Gid), ModTime: time.Unix(st.Mtim.Unix())}
}

func (s *streamWriter) sendFile(n *tree.Node, at *tree.Path, h *tar.Header, before *tree.Dir) error {
	f, err := tree.OpenFile(n.Dir.FD(), n.Name, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	records, err := s.xattrRecords(at, int(f.Fd()))
	if err != nil {
		return err
	}
	parts, err := s.selectExtentsToSend(f, n, before, records)
	if err != nil {
		return err
	}
	h.Typeflag, h.Size = tar.TypeReg, parts.totalSize()
	if err := s.writeEntry(at, h, records); err != nil {
		return err
	}
	return s.writeData(parts, f)
}

// writeData writes the given ranges of a file as the body of the current entry.
func (s *streamWriter) writeData(parts extents, file io.ReaderAt) error {
	for _, part := range parts {
		if _, err := io.CopyN(s.w, io.NewSectionReader(file, part.start, part.size), part.size); err != nil {
			return err
		}
		if err := s.ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}

// selectExtentsToSend returns the ranges of a file to send. It adds the PAX records that describe
// the rest of the file.
func (s *streamWriter) selectExtentsToSend(f *os.File, n *tree.Node, before *tree.Dir, records map[string]string) (parts extents, err error) {
	size := n.Stat.Size
	switch {
	case s.version == 1:
		return extents{{0, size}}, nil
	case s.version >= Version && before != nil && size >= minDeltaSize:
		old, err := tree.OpenFile(before.FD(), n.Name, os.O_RDONLY, 0)
		if err != nil {
			return nil, err
		}
		defer old.Close()
		found, err := computeDelta(s.ctx, f, old, size)
		if err != nil {
			return nil, err
		}
		parts = found.encodeHolesAndListDataRanges(records)
	default:
		if parts, err = findDataExtents(f, size); err != nil || parts.totalSize() == size {
			return parts, err
		}
	}
	records[recordData], records[recordSize] = parts.String(), strconv.FormatInt(size, 10)
	return parts, nil
}

// writeEntry writes the header for a path. Version 1 uses the full path. Later versions use a name
// relative to the stream's current directory, and the number of directories to ascend first.
func (s *streamWriter) writeEntry(at *tree.Path, h *tar.Header, records map[string]string) error {
	if s.version == 1 {
		h.Name = treePrefix + at.String()
	} else {
		h.Name = treePrefix + cmp.Or(at.Name, ".")
		if up := s.level - max(at.Level-1, 0); up > 0 {
			if records == nil {
				records = make(map[string]string)
			}
			records[recordUp] = strconv.Itoa(up)
		}
		s.level = max(at.Level-1, 0)
		if h.Typeflag == tar.TypeDir {
			s.level = at.Level
		}
	}
	h.PAXRecords = records
	return s.writeHeader(h)
}

// writeHeader writes a tar header in PAX format, the only format that preserves all metadata.
func (s *streamWriter) writeHeader(h *tar.Header) error {
	h.Format = tar.FormatPAX
	if h.Typeflag == 0 {
		h.Typeflag = tar.TypeReg
	}
	s.entries++
	return s.w.WriteHeader(h)
}

// xattrRecords returns a file's extended attributes as PAX records. It escapes equals signs in
// names; version 1 cannot, and omits such attributes.
func (s *streamWriter) xattrRecords(at *tree.Path, fd int) (map[string]string, error) {
	found, err := readXattrs(fd, s.version)
	if err != nil {
		return nil, err
	}
	records := make(map[string]string, len(found))
	for name, value := range found {
		if s.version == 1 && strings.Contains(name, "=") {
			s.omitted.add(at, fmt.Sprintf("its attribute %q, until its standby is upgraded", name))
			continue
		}
		if s.version > 1 {
			name = escapeXattr.Replace(name)
		}
		records[recordXattrs+name] = string(value)
	}
	return records, nil
}
