package diskimage

import (
	"encoding/binary"
	"io"
)

// maxTable limits the size of an image table that is read into memory. QEMU's own limits for valid
// images of any usual geometry are lower.
const maxTable = 512 << 20

// layout checks that a disk image is complete. It follows the image's allocation tables and
// verifies that every referenced range is in the file. It leaves all other validation to qemu-img.
// After the first error, reads return zeros.
type layout struct {
	file io.ReaderAt
	size int64

	end        int64  // end offset of the last range that the image references
	tableBytes uint64 // total size of the tables read so far
	isFixedVHD bool
	err        error
}

// checkImage rejects an image that is truncated or needs other files.
func (l *layout) checkImage(format string) error {
	switch format {
	case QCOW2:
		l.checkQCOW2()
	case VDI:
		l.checkVDI()
	case VHDX:
		l.checkVHDX()
	case VMDK:
		l.checkVMDK()
	case VPC:
		l.checkVHD()
	}
	return l.err
}

func (l *layout) recordError(err error) {
	if l.err == nil {
		l.err = err
	}
}

func (l *layout) recordTruncationError() {
	l.recordError(invalidf("is incomplete: a part of the image lies beyond the end of the file (%d bytes); download or copy it again", l.size))
}

func (l *layout) recordCorruptionError(part string) {
	l.recordError(invalidf("is damaged: its %s is invalid; download or copy it again", part))
}

// requireRangeInFile records that the image references a range of the file, and fails if the range
// lies beyond the end.
func (l *layout) requireRangeInFile(offset, length uint64) {
	if offset > uint64(l.size) || length > uint64(l.size)-offset {
		l.recordTruncationError()
		return
	}
	l.end = max(l.end, int64(offset+length))
}

// read reads a small, fixed-length structure from the file.
func (l *layout) read(offset, length uint64) []byte {
	data := make([]byte, length)
	if l.requireRangeInFile(offset, length); l.err == nil && length > 0 {
		if _, err := l.file.ReadAt(data, int64(offset)); err != nil {
			l.recordError(err)
		}
	}
	return data
}

// readTable reads a metadata table of the image. It checks the length first, because the image
// itself supplies it. It returns nil after an error.
func (l *layout) readTable(offset, length uint64) []byte {
	l.requireRangeInFile(offset, length)
	// Valid tables do not overlap, so their total size is at most the file size. Without this
	// limit, a small image could make the check reread one table for hours.
	if l.tableBytes += length; length > maxTable || l.tableBytes > uint64(l.size) {
		l.recordCorruptionError("table size")
	}
	if l.err != nil {
		return nil
	}
	return l.read(offset, length)
}

func bigEndian32At(b []byte, at int) uint64    { return uint64(binary.BigEndian.Uint32(b[at:])) }
func bigEndian64At(b []byte, at int) uint64    { return binary.BigEndian.Uint64(b[at:]) }
func littleEndian16At(b []byte, at int) uint64 { return uint64(binary.LittleEndian.Uint16(b[at:])) }
func littleEndian32At(b []byte, at int) uint64 { return uint64(binary.LittleEndian.Uint32(b[at:])) }
func littleEndian64At(b []byte, at int) uint64 { return binary.LittleEndian.Uint64(b[at:]) }
