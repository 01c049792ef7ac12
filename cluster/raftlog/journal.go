package raftlog

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
)

// A journal is a sequence of records, one for each write. Numbers are big-endian.
//
//	record  checksum (8 bytes), length of its entries (4 bytes), entries, zeros up to the end of a page
//	entry   entryHeader, data, extensions
//
// The checksum is the XXH64 of the length and entries, using the seed stored in the database.
const (
	// pageSize aligns records, so that a torn write cannot damage an earlier record.
	pageSize = 4096
	// journalSize is the size at which the journal restarts from offset 0. Overwriting avoids the
	// extra metadata flush that growing the file would need.
	journalSize = 1 << 20

	checksumSize = 8
	recordHeader = checksumSize + 4
)

type entryHeader struct {
	Index, Term      uint64
	Type             raft.LogType
	AppendedAt       int64 // Unix microseconds
	Data, Extensions uint32
}

// durableFile is a file whose writes reach the disk before they return.
type durableFile interface {
	io.WriterAt
	io.Closer
}

type journal struct {
	file      durableFile
	seed      uint64
	remaining int // bytes left before the journal is full
	buffer    []byte
}

// markFull marks the journal as full, so that it accepts no records until the next reset.
func (j *journal) markFull()    { j.remaining = 0 }
func (j *journal) isFull() bool { return j.remaining == 0 }

func (j *journal) reset(seed uint64) { j.seed, j.remaining = seed, journalSize }

func (j *journal) hasSpaceFor(entries []*raft.Log) bool {
	size := recordHeader
	for _, entry := range entries {
		size += binary.Size(entryHeader{}) + len(entry.Data) + len(entry.Extensions)
	}
	return size <= j.remaining
}

// appendRecord writes entries as one record; they must fit. A failed write marks the journal as
// full, so that no record follows it.
func (j *journal) appendRecord(entries []*raft.Log) (err error) {
	record := append(j.buffer[:0], make([]byte, recordHeader)...)
	for _, e := range entries {
		header := entryHeader{e.Index, e.Term, e.Type, e.AppendedAt.UnixMicro(), uint32(len(e.Data)), uint32(len(e.Extensions))}
		if record, err = binary.Append(record, binary.BigEndian, header); err != nil {
			return err
		}
		record = append(append(record, e.Data...), e.Extensions...)
	}
	binary.BigEndian.PutUint32(record[checksumSize:], uint32(len(record)-recordHeader))
	binary.BigEndian.PutUint64(record, checksum(j.seed, record[checksumSize:]))
	j.buffer = append(record, make([]byte, roundUpToPage(len(record))-len(record))...)
	if _, err := j.file.WriteAt(j.buffer, int64(journalSize-j.remaining)); err != nil {
		j.markFull()
		return err
	}
	j.remaining -= len(j.buffer)
	return nil
}

func roundUpToPage(size int) int { return (size + pageSize - 1) / pageSize * pageSize }

func checksum(seed uint64, data []byte) uint64 {
	sum := xxhash.NewWithSeed(seed)
	_, _ = sum.Write(data) // Writing to a hash never fails.
	return sum.Sum64()
}

// readJournal returns the entries before the first invalid record. A crash can tear only the last
// record, so a valid record after an invalid one means that the disk lost acknowledged entries.
func readJournal(data []byte, seed uint64) (entries []*raft.Log, err error) {
	for at, end := 0, 0; at < len(data); {
		body, valid := parseRecord(data[at:], seed)
		if !valid {
			at += pageSize
			continue
		}
		if at != end {
			return nil, fmt.Errorf("record at byte %d is damaged: %w", end, cairn.ErrCorrupt)
		}
		if entries, err = decodeEntries(entries, body); err != nil {
			return nil, fmt.Errorf("record at byte %d: %w", at, err)
		}
		at += roundUpToPage(recordHeader + len(body))
		end = at
	}
	return entries, nil
}

func parseRecord(data []byte, seed uint64) (body []byte, valid bool) {
	if len(data) < recordHeader {
		return nil, false
	}
	end := recordHeader + int64(binary.BigEndian.Uint32(data[checksumSize:]))
	if end > int64(len(data)) {
		return nil, false
	}
	return data[recordHeader:end], binary.BigEndian.Uint64(data) == checksum(seed, data[checksumSize:end])
}

func decodeEntries(entries []*raft.Log, body []byte) ([]*raft.Log, error) {
	for len(body) > 0 {
		var h entryHeader
		n, err := binary.Decode(body, binary.BigEndian, &h)
		if body = body[n:]; err != nil || int64(h.Data)+int64(h.Extensions) > int64(len(body)) {
			return nil, fmt.Errorf("ends early: %w", cairn.ErrCorrupt)
		}
		entries = append(entries, &raft.Log{
			Index: h.Index, Term: h.Term, Type: h.Type, AppendedAt: time.UnixMicro(h.AppendedAt),
			Data: slices.Clone(body[:h.Data]), Extensions: slices.Clone(body[h.Data:][:h.Extensions]),
		})
		body = body[h.Data+h.Extensions:]
	}
	return entries, nil
}
