package lvm

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"

	"github.com/cairn-storage/cairn"
)

// A stream consists of a magic line, a JSON header line and records. A record has a type byte, an
// offset, a length, the data (recordData only) and the checksum of the stream so far. A stream
// without a recordEnd was interrupted.
const (
	streamMagic = "cairn-lvm-stream-1\n"
	recordData  = 'd'
	recordZeros = 'z'
	recordEnd   = 'e'
	// maxRecordSize is the maximum amount of data in one record.
	maxRecordSize = 1 << 20
)

// header identifies the contents of a stream.
type header struct {
	Snapshot cairn.SnapshotID `json:"snapshot"`
	Base     cairn.SnapshotID `json:"base"`
	Size     int64            `json:"size"`
	// From is the offset at which a resumed stream starts.
	From int64 `json:"from,omitempty"`
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

type streamWriter struct {
	w   io.Writer
	sum hash.Hash32
}

func newStreamWriter(w io.Writer, h header) (*streamWriter, error) {
	s := &streamWriter{w: w, sum: crc32.New(castagnoli)}
	line, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	return s, s.writeChecksummed(append([]byte(streamMagic), append(line, '\n')...))
}

func (s *streamWriter) writeChecksummed(data []byte) error {
	s.sum.Write(data)
	_, err := s.w.Write(data)
	return err
}

func (s *streamWriter) writeRecord(kind byte, at, length int64, data []byte) error {
	head := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64([]byte{kind}, uint64(at)), uint64(length))
	if err := s.writeChecksummed(head); err != nil {
		return err
	}
	if len(data) > 0 {
		if err := s.writeChecksummed(data); err != nil {
			return err
		}
	}
	_, err := s.w.Write(binary.LittleEndian.AppendUint32(nil, s.sum.Sum32()))
	return err
}

func (s *streamWriter) writeEnd() error { return s.writeRecord(recordEnd, 0, 0, nil) }

type streamReader struct {
	header
	r      *bufio.Reader
	sum    hash.Hash32
	buffer []byte
}

// openStream reads the header of a stream. It rejects input that is not an LVM stream, or that has
// a different snapshot or base.
func openStream(r io.Reader, snap, base cairn.SnapshotID) (*streamReader, error) {
	s := &streamReader{r: bufio.NewReaderSize(r, 64<<10), sum: crc32.New(castagnoli), buffer: make([]byte, maxRecordSize)}
	magic, err := s.r.ReadSlice('\n')
	if err != nil || string(magic) != streamMagic {
		return nil, fmt.Errorf("stream: is not in the format of this driver: %w", cairn.ErrInvalid)
	}
	s.sum.Write(magic)
	line, err := s.r.ReadSlice('\n')
	if err != nil {
		return nil, wrapInterrupted(err)
	}
	s.sum.Write(line)
	if err := json.Unmarshal(line, &s.header); err != nil {
		return nil, fmt.Errorf("stream: header: %w: %w", err, cairn.ErrInvalid)
	}
	if s.Snapshot != snap || s.Base != base {
		return nil, fmt.Errorf("stream: contains snapshot %q based on %q, not %q based on %q: %w", s.Snapshot, s.Base, snap, base, cairn.ErrInvalid)
	}
	return s, cairn.CheckSize(s.Size)
}

var (
	// errEndOfStream means that the stream was read completely.
	errEndOfStream = errors.New("stream: end reached")
	// errInterrupted means that the input ended before the end record.
	errInterrupted = errors.New("stream: interrupted")
)

// wrapInterrupted wraps a read error in errInterrupted. It replaces io.EOF, which a caller could
// mistake for the regular end of the stream.
func wrapInterrupted(err error) error {
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("%w: %w", errInterrupted, err)
}

// readRecord returns the next record, or errEndOfStream at the end of a complete stream. data is
// nil for a record of zeros, and is valid only until the next call.
func (s *streamReader) readRecord() (at, length int64, data []byte, err error) {
	var head [17]byte
	if err := s.readChecksummed(head[:]); err != nil {
		return 0, 0, nil, err
	}
	at, length = int64(binary.LittleEndian.Uint64(head[1:])), int64(binary.LittleEndian.Uint64(head[9:]))
	kind, damaged := head[0], fmt.Errorf("stream: is damaged: %w", cairn.ErrCorrupt)
	switch {
	case kind == recordEnd && at == 0 && length == 0, kind == recordZeros && at >= 0 && length > 0 && at+length > at:
	case kind == recordData && at >= 0 && length > 0 && length <= maxRecordSize && at+length > at:
		data = s.buffer[:length]
		if err := s.readChecksummed(data); err != nil {
			return 0, 0, nil, err
		}
	default:
		return 0, 0, nil, damaged
	}
	var sum [4]byte
	switch _, err := io.ReadFull(s.r, sum[:]); {
	case err != nil:
		return 0, 0, nil, wrapInterrupted(err)
	case binary.LittleEndian.Uint32(sum[:]) != s.sum.Sum32():
		return 0, 0, nil, damaged
	case kind == recordEnd:
		return 0, 0, nil, errEndOfStream
	}
	return at, length, data, nil
}

// readChecksummed fills data from the stream and adds it to the running checksum.
func (s *streamReader) readChecksummed(data []byte) error {
	if _, err := io.ReadFull(s.r, data); err != nil {
		return wrapInterrupted(err)
	}
	s.sum.Write(data)
	return nil
}
