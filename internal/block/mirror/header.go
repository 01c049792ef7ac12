package mirror

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"

	"github.com/cairn-storage/cairn"
)

const (
	// A replica has the first format until it gets checksums, and the second until it records changes.
	// Release 0.3.0 rejects the second, and 0.4.0 the third.
	headerFormat, checksumFormat, changesFormat = 1, 2, 3
	// headerSize is one sector, so a power failure leaves the old header or the new one.
	headerSize = 512
	// cleanStop is the header's Boot if all data is on disk.
	cleanStop = "clean"
)

// header is the first sector of a replica's File: a CRC-32, and JSON that is padded with spaces.
type header struct {
	Format int `json:"format"`
	// Term is the highest term that the replica has followed or led.
	Term uint64 `json:"term"`
	// Settled is the last era that was durable on this replica and on all members.
	Settled Era `json:"settled"`
	// Joined identifies the last time that the replica became warm. It is unique within a volume.
	// It is 0 if the disk may have gone back in time since then.
	Joined uint64 `json:"joined"`
	// Boot identifies the page cache that holds the replica's unflushed writes. It is empty if some
	// may be lost.
	Boot string `json:"boot"`
	// IsUntracked is set if the metadata was lost, so that the stamps say nothing about the data.
	IsUntracked bool `json:"untracked,omitempty"`
	// IsAltered is set if the data was truncated or replaced, so that it may lack flushed writes.
	IsAltered bool `json:"altered,omitempty"`
	// Admitted is the last Joined that was not 0.
	Admitted uint64 `json:"admitted,omitempty"`
	// IsPartial is set from a truncation or the start of a catch-up until the replica is warm.
	IsPartial bool `json:"partial,omitempty"`
	// Volume relates replicas that the cluster has no record of.
	Volume cairn.ShareID `json:"volume,omitempty"`
	// Cache, File and Size describe the storage when it was last open; see Config. Release 0.3.0
	// ignores and drops them.
	Cache uint64 `json:"cache,omitempty"`
	File  string `json:"file,omitempty"`
	Size  int64  `json:"size,omitempty"`
	// IsRescanned is set from a rescan until an era settles. Eligible replicas may have the old data.
	IsRescanned bool `json:"rescanned,omitempty"`
	// Checkpoint is the oldest checkpoint of the sums that is valid, or 0 if none is.
	Checkpoint uint64 `json:"checkpoint,omitempty"`
	// Summed is the last settled era whose sums are durable. IsSummed is set if all sums are.
	Summed   Era  `json:"summed,omitempty"`
	IsSummed bool `json:"all_summed,omitempty"`
	// Stamped is at most the number of regions with a stamp. It reveals stamps that became zeros.
	Stamped int `json:"stamped,omitempty"`
	// Log is at most the first record of the write log, or 0 without one. IsSummed says that it is empty.
	Log uint64 `json:"log,omitempty"`
	// HasLostLog is set with IsAltered if the replica certainly lacks flushed writes.
	HasLostLog bool `json:"lost,omitempty"`
}

// Format initializes a File that is all zeros, for a replica that is about to be created empty. A
// replica that is opened without it counts as changed everywhere.
func Format(file File) error {
	return writeHeader(file, header{Boot: cleanStop})
}

// readHeader returns the header. ok is false if the file has none, or if it is damaged.
func readHeader(file File) (h header, ok bool, err error) {
	sector := make([]byte, headerSize)
	if _, err := file.ReadAt(sector, 0); err != nil {
		return h, false, fmt.Errorf("read metadata: %w", err)
	}
	if binary.BigEndian.Uint32(sector) != crc32.ChecksumIEEE(sector[crc32.Size:]) {
		return header{IsUntracked: true}, false, nil
	}
	if err := json.Unmarshal(sector[crc32.Size:], &h); err != nil || h.Format < headerFormat || h.Format > changesFormat {
		return h, false, fmt.Errorf("metadata: has format %d, but this program reads up to format %d: %w", h.Format, changesFormat, cairn.ErrUpgrade)
	}
	return h, true, nil
}

func writeHeader(file File, h header) error {
	h.Format = max(h.Format, headerFormat)
	text, err := json.Marshal(h)
	if err != nil || len(text) > headerSize-crc32.Size {
		return fmt.Errorf("metadata: boot ID %.40q does not fit: %w", h.Boot, cairn.ErrInvalid)
	}
	sector := bytes.Repeat([]byte{' '}, headerSize)
	copy(sector[crc32.Size:], text)
	binary.BigEndian.PutUint32(sector, crc32.ChecksumIEEE(sector[crc32.Size:]))
	if _, err := file.WriteAt(sector, 0); err != nil {
		return fmt.Errorf("write metadata: %w", err)
	}
	if err := file.Sync(); err != nil {
		return fmt.Errorf("sync metadata: %w", err)
	}
	return nil
}
