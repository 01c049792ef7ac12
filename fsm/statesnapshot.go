package fsm

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
)

// A state snapshot is a stream in this format. Numbers are 8 bytes, big-endian.
//
//	header   magic "cairnfsm", version (1 byte), log index
//	row      length of the table's name (1 byte, not 0), name, length of the row, row in msgpack
//	trailer  0 (1 byte), count of rows, digest, xxhash64 of everything before this field
//
// Rows are ordered by table and key, so equal states at the same index have equal streams. The
// digest verifies the rows, and the final checksum covers the rest. No data may follow the trailer.
const (
	streamMagic   = "cairnfsm"
	streamVersion = 1
	// maxRow limits the allocation that a corrupt row length can cause in Restore. The log's limit
	// on entries is far lower.
	maxRow = 64 << 20
)

// Snapshot is an immutable copy of the state at one log index. It can be written out while the
// machine applies further entries.
type Snapshot struct{ view *View }

// Snapshot returns a snapshot of the current state. It is as cheap as View.
func (m *Machine) Snapshot() *Snapshot { return &Snapshot{m.View()} }

// Index returns the log index of the last entry that the snapshot contains.
func (s *Snapshot) Index() uint64 { return s.view.index }

// View returns the state in the snapshot.
func (s *Snapshot) View() *View { return s.view }

// WriteTo streams the snapshot to w, buffering one row at a time.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	out := &checksumWriter{w: bufio.NewWriterSize(w, 1<<16), sum: xxhash.New()}
	out.write([]byte(streamMagic))
	out.write([]byte{streamVersion})
	out.writeUint64(s.view.index)
	count := uint64(0)
	for _, t := range s.view.tables() {
		name := append([]byte{byte(len(t.name))}, t.name...)
		for _, data := range t.encodedRows() {
			out.write(name)
			out.writeUint64(uint64(len(data)))
			out.write(data)
			count++
		}
		if out.err != nil {
			break
		}
	}
	out.write([]byte{0})
	out.writeUint64(count)
	out.writeUint64(s.view.digest)
	out.writeUint64(out.sum.Sum64())
	if out.err == nil {
		out.err = out.w.Flush()
	}
	if out.err != nil {
		return out.n, fmt.Errorf("snapshot at entry %d: %w", s.view.index, out.err)
	}
	return out.n, nil
}

// checksumWriter counts and hashes the bytes that it writes. It writes nothing after the first
// error.
type checksumWriter struct {
	w       *bufio.Writer
	sum     *xxhash.Digest
	n       int64
	scratch [8]byte
	err     error
}

func (o *checksumWriter) write(data []byte) {
	if o.err != nil {
		return
	}
	var n int
	n, o.err = o.w.Write(data)
	o.n += int64(n)
	o.sum.Write(data)
}

func (o *checksumWriter) writeUint64(n uint64) {
	o.write(binary.BigEndian.AppendUint64(o.scratch[:0], n))
}

// Restore replaces the state with that of a snapshot stream, and then notifies subscribers that any
// row may have changed. It verifies the whole stream first. The state stays unchanged if the stream
// is truncated, corrupt, of an unknown version, followed by extra data, or older than the current
// state.
func (m *Machine) Restore(r io.Reader) error {
	restored, err := readState(r)
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	subscribers, err := m.replaceState(restored)
	for _, s := range subscribers {
		s.notify(nil)
	}
	return err
}

// replaceState installs the restored state and returns the subscribers to notify.
func (m *Machine) replaceState(restored *View) ([]*subscriber, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if restored.index < m.live.index {
		return nil, wrapf(cairn.ErrPrecondition, "snapshot: is at entry %d, but the state has already applied entry %d", restored.index, m.live.index)
	}
	m.live, m.frozen, m.checkpoints = restored, nil, checkpoints{}
	return m.subscribers, nil
}

func readState(r io.Reader) (*View, error) {
	in := &checksumReader{r: bufio.NewReaderSize(r, 1<<16), sum: xxhash.New()}
	v := newView()
	if err := in.readHeader(v); err != nil {
		return nil, err
	}
	var indexing sync.WaitGroup
	defer indexing.Wait()
	for tables := v.tables(); ; {
		name, err := in.peekTableName()
		i := slices.IndexFunc(tables, func(t *rawTable) bool { return t.name == name })
		switch {
		case err != nil:
			return nil, err
		case name == "":
			if err := in.readTrailer(v); err != nil {
				return nil, err
			}
			indexing.Wait()
			v.ledger = v.deriveLedger()
			return v, nil
		case i < 0:
			return nil, wrapf(cairn.ErrUpgrade, "row %d: table %q is not known to this version", in.rows, name)
		case tables[i].len() > 0:
			return nil, wrapf(cairn.ErrCorrupt, "row %d: table %s appears twice", in.rows, name)
		}
		digest, err := in.readTable(tables[i], &indexing)
		if err != nil {
			return nil, err
		}
		v.digest ^= digest
	}
}

// checksumReader parses a snapshot stream and hashes the bytes that it reads.
type checksumReader struct {
	r       *bufio.Reader
	sum     *xxhash.Digest
	rows    uint64 // number of rows read so far
	scratch [8]byte
}

func (in *checksumReader) readHeader(v *View) error {
	head := make([]byte, len(streamMagic)+1)
	if err := in.readFull(head); err != nil {
		return fmt.Errorf("header: %w", err)
	}
	if string(head[:len(streamMagic)]) != streamMagic {
		return wrapf(cairn.ErrCorrupt, "header: is not that of a state snapshot")
	}
	if version := head[len(streamMagic)]; version != streamVersion {
		return wrapf(cairn.ErrUpgrade, "header: version %d, but this program reads version %d", version, streamVersion)
	}
	var err error
	if v.index, err = in.readUint64(); err != nil {
		return fmt.Errorf("header: %w", err)
	}
	return nil
}

func (in *checksumReader) readTrailer(v *View) error {
	if err := in.readFull(in.scratch[:1]); err != nil {
		return fmt.Errorf("trailer: %w", err)
	}
	count, err := in.readUint64()
	if err != nil {
		return fmt.Errorf("trailer: %w", err)
	}
	digest, err := in.readUint64()
	if err != nil {
		return fmt.Errorf("trailer: %w", err)
	}
	computed := in.sum.Sum64()
	sum, err := in.readUint64()
	switch {
	case err != nil:
		return fmt.Errorf("trailer: %w", err)
	case sum != computed:
		return wrapf(cairn.ErrCorrupt, "trailer: checksum %016x, but the stream has %016x", sum, computed)
	case count != in.rows:
		return wrapf(cairn.ErrCorrupt, "trailer: %d rows, but %d were read", count, in.rows)
	case digest != v.digest:
		return wrapf(cairn.ErrCorrupt, "trailer: digest %016x, but the rows have %016x", digest, v.digest)
	}
	if _, err := in.r.ReadByte(); !errors.Is(err, io.EOF) {
		if err != nil {
			return fmt.Errorf("after the trailer: %w", err)
		}
		return wrapf(cairn.ErrCorrupt, "after the trailer: unexpected data")
	}
	return nil
}

// batchSize is the number of bytes of rows that one goroutine decodes.
const batchSize = 256 << 10

// peekTableName returns the table of the next row without consuming it, or "" if the trailer is
// next.
func (in *checksumReader) peekTableName() (Table, error) {
	head, err := in.r.Peek(1)
	if err == nil {
		head, err = in.r.Peek(1 + int(head[0]))
	}
	if err != nil {
		return "", fmt.Errorf("row %d: %w", in.rows, convertEOFToErrCorrupt(err))
	}
	return Table(head[1:]), nil
}

// readBatch reads about batchSize bytes of rows. It stops at the first row of another table.
func (in *checksumReader) readBatch(name Table) (rows [][]byte, _ error) {
	var buf []byte
	for size := 0; size < batchSize; in.rows++ {
		// The trailer is longer than the peeked row header, so a valid stream has enough bytes.
		head, err := in.r.Peek(1 + len(name) + 8)
		if err != nil {
			return nil, fmt.Errorf("row %d: %w", in.rows, convertEOFToErrCorrupt(err))
		}
		if int(head[0]) != len(name) || string(head[1:1+len(name)]) != string(name) {
			break
		}
		length := binary.BigEndian.Uint64(head[1+len(name):])
		if length > maxRow {
			return nil, wrapf(cairn.ErrCorrupt, "row %d of %s: length %d", in.rows, name, length)
		}
		n := len(head) + int(length)
		if n > len(buf) {
			// Allocate room for the following rows too.
			buf = make([]byte, max(n, min(size, batchSize/8)))
		}
		if err := in.readFull(buf[:n]); err != nil {
			return nil, fmt.Errorf("row %d of %s: %w", in.rows, name, err)
		}
		rows, buf, size = append(rows, buf[len(head):n]), buf[n:], size+n
	}
	return rows, nil
}

// readTable loads all rows of a table and returns their digest.
func (in *checksumReader) readTable(t *rawTable, indexing *sync.WaitGroup) (uint64, error) {
	into := t.newLoader()
	for {
		rows, err := in.readBatch(t.name)
		if err != nil {
			return 0, err
		}
		if len(rows) == 0 {
			return into.finish(indexing)
		}
		if err := into.addRows(rows); err != nil {
			return 0, err
		}
	}
}

func (in *checksumReader) readUint64() (uint64, error) {
	err := in.readFull(in.scratch[:8])
	return binary.BigEndian.Uint64(in.scratch[:]), err
}

func (in *checksumReader) readFull(buf []byte) error {
	if _, err := io.ReadFull(in.r, buf); err != nil {
		return convertEOFToErrCorrupt(err)
	}
	in.sum.Write(buf)
	return nil
}

// convertEOFToErrCorrupt converts an EOF to cairn.ErrCorrupt, and returns other read errors
// unchanged.
func convertEOFToErrCorrupt(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return wrapf(cairn.ErrCorrupt, "the stream ends early")
	}
	return err
}

// encodedRows yields the key and bytes of every row, in key order. Both are valid only until the
// next row.
func (t *rawTable) encodedRows() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, data []byte) bool) {
		buf := make([]byte, 0, 4096)
		for e := range t.rows.From("") {
			if !yield(e.Unpack(buf)) {
				return
			}
		}
	}
}
