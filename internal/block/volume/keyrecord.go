package volume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// The record is a line of text in the second sector of a replica's metadata, so a power failure leaves
// the old one or the new one.
const (
	keyRecordOffset, keyRecordSize = 512, 512
	keyRecordPrefix                = "cairn-encrypted "
)

// KeyRecord says that a replica was encrypted after its creation, when its label could no longer
// change. It protects the data from a cluster state that does not know this. The zero value means
// that there is no record.
type KeyRecord struct {
	Key cairn.VolumeKeyID
	// Base is the last snapshot without encryption. The data depends on it until IsComplete is set.
	Base       cairn.SnapshotID
	IsComplete bool
}

func (k KeyRecord) encode() []byte {
	text := fmt.Appendf(nil, "%s%s %s %t", keyRecordPrefix, k.Key, k.Base, k.IsComplete)
	sector := make([]byte, keyRecordSize)
	copy(sector, fmt.Appendf(text, " %08x\n", crc32.ChecksumIEEE(text)))
	return sector
}

func readKeyRecord(metadata io.ReaderAt) (k KeyRecord, _ error) {
	sector := make([]byte, keyRecordSize)
	if _, err := metadata.ReadAt(sector, keyRecordOffset); err != nil {
		return k, fmt.Errorf("read the record of the key: %w", err)
	}
	text, ok := strings.CutPrefix(string(sector), keyRecordPrefix)
	if !ok {
		return k, nil
	}
	if _, err := fmt.Sscan(text, &k.Key, &k.Base, &k.IsComplete); err != nil || !bytes.Equal(k.encode(), sector) {
		return KeyRecord{}, fmt.Errorf("the record of the key is damaged: %w", cairn.ErrCorrupt)
	}
	return k, nil
}

// ReadKeyRecord returns the record of a replica that is not open.
func ReadKeyRecord(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) (KeyRecord, error) {
	file, err := readMetadata(ctx, pool, owner)
	if err != nil {
		return KeyRecord{}, ignore(err, errNoMetadata)
	}
	defer file.Close()
	return readKeyRecord(file)
}

var errNoMetadata = errors.New("the replica has no metadata")

// readMetadata opens the metadata of a replica that is not open, for reading.
func readMetadata(ctx context.Context, pool drivers.Pool, owner cairn.ReplicaID) (Metadata, error) {
	object, err := pool.Stat(ctx, metadataPrefix+owner)
	switch {
	case errors.Is(err, cairn.ErrNotFound), err == nil && !object.Ready:
		return Metadata{}, errNoMetadata
	case err != nil:
		return Metadata{}, fmt.Errorf("metadata: %w", err)
	}
	file, err := blockfile.Open(object.Root, true)
	if err != nil {
		return Metadata{}, fmt.Errorf("metadata: %w", err)
	}
	return Metadata{File: file}, nil
}

// loadKeyRecord leaves a damaged record to be written again, as the mirror does with its header.
func (r *Replica) loadKeyRecord() error {
	k, err := readKeyRecord(r.metadata)
	r.keyRecord.Store(&k)
	return ignore(err, cairn.ErrCorrupt)
}

// KeyRecord returns the record of an open replica.
func (r *Replica) KeyRecord() KeyRecord { return *r.keyRecord.Load() }

// SetKeyRecord stores the record durably, unless the replica has it or its complete form.
func (r *Replica) SetKeyRecord(k KeyRecord) error {
	r.recording.Lock()
	defer r.recording.Unlock()
	if old := r.KeyRecord(); old == k || old == (KeyRecord{k.Key, k.Base, true}) {
		return nil
	}
	_, err := r.metadata.WriteAt(k.encode(), keyRecordOffset)
	if err == nil {
		err = r.metadata.Sync()
	}
	if err != nil {
		return fmt.Errorf("record the key: %w", err)
	}
	r.keyRecord.Store(&k)
	return nil
}
