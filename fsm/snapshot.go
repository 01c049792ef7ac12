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

// The snapshot stream. Numbers are big-endian and have 8 bytes.
//
//	header   magic "cairnfsm", version (1 byte), index
//	row      length of the table's name (1 byte, not 0), name, length of the row, row in msgpack
//	trailer  0 (1 byte), count of rows, digest, xxhash64 of everything before this field
//
// Rows come table by table and in order of key, so equal states at the same index have equal streams. The digest proves
// that the rows are those of the state; the sum at the end covers the rest. Nothing may follow.
const (
	streamMagic   = "cairnfsm"
	streamVersion = 1
	// maxRow bounds what a corrupt length can make Restore allocate. The log refuses entries far below it.
	maxRow = 64 << 20
)

// Snapshot is the state of one log index, frozen, to be written at leisure.
type Snapshot struct{ view *View }

// Snapshot freezes the newest state. It costs as much as View.
func (m *Machine) Snapshot() *Snapshot { return &Snapshot{m.View()} }

// Index returns the log index of the last entry that the snapshot contains.
func (s *Snapshot) Index() uint64 { return s.view.index }

// WriteTo streams the snapshot; it holds one row at a time in memory.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	out := &summedWriter{w: bufio.NewWriterSize(w, 1<<16), sum: xxhash.New()}
	out.write([]byte(streamMagic))
	out.write([]byte{streamVersion})
	out.number(s.view.index)
	count := uint64(0)
	for _, t := range s.view.tables() {
		name := append([]byte{byte(len(t.tableName()))}, t.tableName()...)
		for _, data := range t.encoded() {
			out.write(name)
			out.number(uint64(len(data)))
			out.write(data)
			count++
		}
		if out.err != nil {
			break
		}
	}
	out.write([]byte{0})
	out.number(count)
	out.number(s.view.digest)
	out.number(out.sum.Sum64())
	if out.err == nil {
		out.err = out.w.Flush()
	}
	if out.err != nil {
		return out.n, fmt.Errorf("snapshot at entry %d: %w", s.view.index, out.err)
	}
	return out.n, nil
}

// summedWriter counts and sums what it writes; after the first error it writes nothing more.
type summedWriter struct {
	w       *bufio.Writer
	sum     *xxhash.Digest
	n       int64
	scratch [8]byte
	err     error
}

func (o *summedWriter) write(data []byte) {
	if o.err != nil {
		return
	}
	var n int
	n, o.err = o.w.Write(data)
	o.n += int64(n)
	o.sum.Write(data)
}

func (o *summedWriter) number(n uint64) {
	o.write(binary.BigEndian.AppendUint64(o.scratch[:0], n))
}

// Restore replaces the state by that of a snapshot stream. The stream is read and verified aside: if it is short, corrupt,
// of an unknown version, has anything behind its end, or holds an earlier state, the state stays as it is. Afterwards
// subscribers are told that everything may have changed.
func (m *Machine) Restore(r io.Reader) error {
	restored, err := readState(r)
	if err != nil {
		return fmt.Errorf("snapshot: %w", err)
	}
	subscribers, err := m.replace(restored)
	for _, s := range subscribers {
		s.notify(nil)
	}
	return err
}

// replace returns who has to hear of it.
func (m *Machine) replace(restored *View) ([]*subscriber, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if restored.index < m.live.index {
		return nil, cause(cairn.ErrPrecondition, "snapshot: is of entry %d, and the state has everything up to entry %d", restored.index, m.live.index)
	}
	m.live, m.frozen, m.checkpoints = restored, nil, checkpoints{}
	return m.subscribers, nil
}

func readState(r io.Reader) (*View, error) {
	in := &summedReader{r: bufio.NewReaderSize(r, 1<<16), sum: xxhash.New()}
	v := newView()
	if err := in.header(v); err != nil {
		return nil, err
	}
	var indexing sync.WaitGroup
	defer indexing.Wait()
	for tables := v.tables(); ; {
		name, err := in.nextTable()
		i := slices.IndexFunc(tables, func(t anyTable) bool { return t.tableName() == name })
		switch {
		case err != nil:
			return nil, err
		case name == "":
			return v, in.trailer(v)
		case i < 0:
			return nil, cause(cairn.ErrUpgrade, "row %d: table %q is not known to this version", in.rows, name)
		case tables[i].len() > 0:
			return nil, cause(cairn.ErrCorrupt, "row %d: table %s comes twice", in.rows, name)
		}
		digest, err := in.table(tables[i], &indexing)
		if err != nil {
			return nil, err
		}
		v.digest ^= digest
	}
}

// summedReader sums what it reads.
type summedReader struct {
	r       *bufio.Reader
	sum     *xxhash.Digest
	rows    uint64 // read so far
	scratch [8]byte
}

func (in *summedReader) header(v *View) error {
	head := make([]byte, len(streamMagic)+1)
	if err := in.full(head); err != nil {
		return fmt.Errorf("header: %w", err)
	}
	if string(head[:len(streamMagic)]) != streamMagic {
		return cause(cairn.ErrCorrupt, "header: is not that of a snapshot of this machine")
	}
	if version := head[len(streamMagic)]; version != streamVersion {
		return cause(cairn.ErrUpgrade, "header: version %d, but this program reads version %d", version, streamVersion)
	}
	var err error
	if v.index, err = in.number(); err != nil {
		return fmt.Errorf("header: %w", err)
	}
	return nil
}

func (in *summedReader) trailer(v *View) error {
	if err := in.full(in.scratch[:1]); err != nil {
		return fmt.Errorf("trailer: %w", err)
	}
	count, err := in.number()
	if err != nil {
		return fmt.Errorf("trailer: %w", err)
	}
	digest, err := in.number()
	if err != nil {
		return fmt.Errorf("trailer: %w", err)
	}
	computed := in.sum.Sum64()
	sum, err := in.number()
	switch {
	case err != nil:
		return fmt.Errorf("trailer: %w", err)
	case sum != computed:
		return cause(cairn.ErrCorrupt, "trailer: checksum %016x, but the stream has %016x", sum, computed)
	case count != in.rows:
		return cause(cairn.ErrCorrupt, "trailer: %d rows, but %d were read", count, in.rows)
	case digest != v.digest:
		return cause(cairn.ErrCorrupt, "trailer: digest %016x, but the rows have %016x", digest, v.digest)
	}
	if _, err := in.r.ReadByte(); !errors.Is(err, io.EOF) {
		if err != nil {
			return fmt.Errorf("behind the trailer: %w", err)
		}
		return cause(cairn.ErrCorrupt, "behind the trailer: bytes that do not belong there")
	}
	return nil
}

// batchSize is how many bytes of rows are worth a goroutine.
const batchSize = 256 << 10

// nextTable returns the table of the next row without reading it; "" before the trailer.
func (in *summedReader) nextTable() (Table, error) {
	head, err := in.r.Peek(1)
	if err == nil {
		head, err = in.r.Peek(1 + int(head[0]))
	}
	if err != nil {
		return "", fmt.Errorf("row %d: %w", in.rows, short(err))
	}
	return Table(head[1:]), nil
}

// batch reads some of the next rows, as long as they are of the table.
func (in *summedReader) batch(name Table) (rows [][]byte, _ error) {
	var buf []byte
	for size := 0; size < batchSize; in.rows++ {
		head, err := in.r.Peek(1 + len(name) + 8) // which is less than a trailer
		if err != nil {
			return nil, fmt.Errorf("row %d: %w", in.rows, short(err))
		}
		if int(head[0]) != len(name) || string(head[1:1+len(name)]) != string(name) {
			break
		}
		length := binary.BigEndian.Uint64(head[1+len(name):])
		if length > maxRow {
			return nil, cause(cairn.ErrCorrupt, "row %d of %s: length %d", in.rows, name, length)
		}
		n := len(head) + int(length)
		if n > len(buf) {
			buf = make([]byte, max(n, min(size, batchSize/8))) // for the next rows, too
		}
		if err := in.full(buf[:n]); err != nil {
			return nil, fmt.Errorf("row %d of %s: %w", in.rows, name, err)
		}
		rows, buf, size = append(rows, buf[len(head):n]), buf[n:], size+n
	}
	return rows, nil
}

// table reads all rows of a table, and returns their digest.
func (in *summedReader) table(t anyTable, indexing *sync.WaitGroup) (uint64, error) {
	into := t.load()
	for {
		rows, err := in.batch(t.tableName())
		if err != nil {
			return 0, err
		}
		if len(rows) == 0 {
			return into.finish(indexing)
		}
		if err := into.add(rows); err != nil {
			return 0, err
		}
	}
}

func (in *summedReader) number() (uint64, error) {
	err := in.full(in.scratch[:8])
	return binary.BigEndian.Uint64(in.scratch[:]), err
}

func (in *summedReader) full(buf []byte) error {
	if _, err := io.ReadFull(in.r, buf); err != nil {
		return short(err)
	}
	in.sum.Write(buf)
	return nil
}

// short tells a stream that ends from one that cannot be read.
func short(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return cause(cairn.ErrCorrupt, "the stream ends early")
	}
	return err
}

func (t *table[R]) tableName() Table { return t.name }

func (t *table[R]) encoded() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, data []byte) bool) {
		buf := make([]byte, 0, 4096)
		for e := range t.rows.From("") {
			if !yield(e.Unpack(buf)) {
				return
			}
		}
	}
}
