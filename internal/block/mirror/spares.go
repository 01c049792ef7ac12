package mirror

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// Pools cannot change a snapshot. So a replica stores a spare for each damaged block of one, in the
// second half of its File. A spare is addressed by offset and sum, and so serves all snapshots that
// share the block. It is used only if it matches that sum, so its writes need no order.
const (
	maxSpares        = 500
	spareKeySize     = 8 + checksum.SumSize
	spareIndexOffset = MetadataSize / 2
	sparesOffset     = spareIndexOffset + 2*blockSize
)

var errNoSpares = fmt.Errorf("the replica has used all of its %d spare blocks", maxSpares)

// spareKey is zero for a free slot.
type spareKey struct {
	end int64 // the offset that follows the block
	sum checksum.Sum
}

func (r *Replica) readSpareIndex() (keys []spareKey, err error) {
	index := make([]byte, maxSpares*spareKeySize)
	if _, err := r.cfg.Metadata.ReadAt(index, spareIndexOffset); err != nil {
		return nil, fmt.Errorf("read spare blocks: %w", err)
	}
	for b := range slices.Chunk(index, spareKeySize) {
		keys = append(keys, spareKey{int64(binary.BigEndian.Uint64(b)), checksum.ParseSums(b[8:])[0]})
	}
	return keys, nil
}

// needsSpare reports whether a block is damaged, and has a sum that can address a spare.
func needsSpare(b checksum.Block) bool {
	return b.State < checksum.Unknown && b.Expected != checksum.None
}

// Inspect is like that of checksum.Reader, but uses the spares for a snapshot. A block whose spare
// cannot be read stays damaged.
func (s *source) Inspect(ctx context.Context, data []byte, offset int64) ([]checksum.Block, error) {
	blocks, err := s.Reader.Inspect(ctx, data, offset)
	if s.IsMislabeled(s.id) { // The sums are those of another version, and the data may be too.
		for i := range blocks {
			blocks[i].State, blocks[i].Expected = min(blocks[i].State, checksum.Damaged), checksum.None
		}
	}
	if s.id == "" || s.isSalvaged || !slices.ContainsFunc(blocks, needsSpare) {
		return blocks, err
	}
	keys, _ := s.replica.readSpareIndex()
	spare := make([]byte, blockSize)
	for i, b := range blocks {
		slot := slices.Index(keys, spareKey{offset + int64(i+1)*blockSize, b.Expected})
		if slot < 0 || !needsSpare(b) {
			continue
		}
		if _, err := s.replica.cfg.Metadata.ReadAt(spare, sparesOffset+int64(slot)*blockSize); err == nil && checksum.Of(spare) == b.Expected {
			copy(data[i*blockSize:], spare)
			blocks[i].State, blocks[i].Actual = checksum.Verified, b.Expected
		}
	}
	return blocks, nil
}

// Read implements block.Reader. It uses the spares for a snapshot.
func (s *source) Read(ctx context.Context, data []byte, offset int64) error {
	if s.IsMislabeled(s.id) {
		return errMislabeled
	}
	failure := s.Reader.Read(ctx, data, offset)
	if failure == nil || s.id == "" || !s.HasSums() {
		return failure
	}
	whole := checksum.WholeBlocks(drivers.Range{Start: offset, End: offset + int64(len(data))})
	buf := make([]byte, whole.Len())
	if blocks, err := s.Inspect(ctx, buf, whole.Start); err != nil || slices.ContainsFunc(blocks, func(b checksum.Block) bool { return b.State < checksum.Plausible }) {
		return failure
	}
	copy(data, buf[offset-whole.Start:])
	return nil
}

// storeSpares durably stores good data for the damaged blocks that it matches. It returns for each
// block whether it is repaired.
func (r *Replica) storeSpares(ctx context.Context, blocks []checksum.Block, good []byte, offset int64) []bool {
	isRepaired, spares := make([]bool, len(blocks)), make(map[int]spareKey)
	for i, b := range blocks {
		if needsSpare(b) && checksum.Of(good[i*blockSize:][:blockSize]) == b.Expected {
			spares[i] = spareKey{offset + int64(i+1)*blockSize, b.Expected}
		}
	}
	if len(spares) == 0 || r.cfg.IsEncrypted {
		return isRepaired
	}
	defer r.sparing.lock()()
	keys, err := r.readSpareIndex()
	if err == nil && countFreeSpares(keys) < len(spares) {
		err = r.freeUnusedSpares(ctx, keys)
	}
	slots := make([][]byte, maxSpares)
	for i := range blocks {
		key, isWanted := spares[i]
		slot := slices.Index(keys, key)
		if slot < 0 {
			slot = slices.Index(keys, spareKey{})
		}
		if isWanted && slot >= 0 {
			keys[slot], slots[slot], isRepaired[i] = key, good[i*blockSize:][:blockSize], true
		} else if isWanted && err == nil {
			err = errNoSpares
		}
	}
	if slices.Contains(isRepaired, true) {
		if r.cfg.Spared != nil {
			r.cfg.Spared()
		}
		if failure := r.writeSpares(keys, slots); failure != nil {
			err, r.sparedSnapshots = failure, nil
			clear(isRepaired)
		}
	}
	if err != nil {
		r.logDamage("mirror: cannot repair a snapshot", "offset", offset, "error", err)
	}
	return isRepaired
}

func countFreeSpares(keys []spareKey) (count int) {
	for _, key := range keys {
		if key == (spareKey{}) {
			count++
		}
	}
	return count
}

func (r *Replica) writeSpares(keys []spareKey, slots [][]byte) error {
	// The kernel reports a lost page to only one sync, which must be that of its writer.
	defer r.headerWriter.lock()()
	defer r.stamps.writing.lock()()
	var index []byte
	for slot, key := range keys {
		if index = checksum.AppendSums(binary.BigEndian.AppendUint64(index, uint64(key.end)), key.sum); slots[slot] == nil {
			continue
		}
		if _, err := r.cfg.Metadata.WriteAt(slots[slot], sparesOffset+int64(slot)*blockSize); err != nil {
			return err
		}
	}
	if _, err := r.cfg.Metadata.WriteAt(index, spareIndexOffset); err != nil {
		return err
	}
	return r.cfg.Metadata.Sync()
}

// freeUnusedSpares clears the keys that no snapshot has. It searches again only after the snapshots
// have changed. r.sparing is held.
func (r *Replica) freeUnusedSpares(ctx context.Context, keys []spareKey) error {
	ids, err := r.cfg.Store.Snapshots(ctx)
	if err != nil || slices.Equal(ids, r.sparedSnapshots) {
		return err
	}
	used := make([]spareKey, len(keys))
	for _, id := range ids {
		if err := r.copyUsedKeys(ctx, id, used, keys); err != nil {
			return fmt.Errorf("snapshot %s: %w", id, err)
		}
	}
	copy(keys, used)
	r.sparedSnapshots = ids
	return nil
}

func (r *Replica) copyUsedKeys(ctx context.Context, id cairn.SnapshotID, used, keys []spareKey) error {
	from, err := r.openSource(ctx, id)
	if err != nil {
		return err
	}
	data := make([]byte, blockSize)
	for slot, key := range keys {
		// The index has no checksum, so an offset may be anything.
		if used[slot] == key || key.end < blockSize || key.end%blockSize != 0 || key.end-blockSize >= from.Size() {
			continue
		}
		blocks, err := from.Reader.Inspect(ctx, data, key.end-blockSize)
		if err != nil {
			return errors.Join(err, from.Close())
		} else if needsSpare(blocks[0]) && blocks[0].Expected == key.sum {
			used[slot] = key
		}
	}
	return from.Close()
}

// repairSnapshot stores what a read has fetched. A scrub stores and counts its repairs itself.
func (s *resolution) repairSnapshot() {
	if s.from.isScrubbed {
		return
	}
	isRepaired := s.p.r.storeSpares(s.p.ctx, s.own, s.data, s.Start)
	s.reportRuns(Repaired, "", func(i int) bool { return isRepaired[i] })
	s.reportRuns(Bypassed, "", func(i int) bool { return s.isReplaced(i) && !isRepaired[i] })
}
