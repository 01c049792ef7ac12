package mirror

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// This file has the part of a scrub that every member performs on its own disk.

// Pacer waits until the caller may transfer a number of bytes.
type Pacer func(ctx context.Context, bytes int) error

// Scrub messages. The era field numbers the requests, because their replies are not in the order of
// the stream.
const (
	kindScrubHash  kind = 20 // the reply is the offset of the next data, and a hash for each block unless the range is a hole
	kindScrubRead  kind = 21 // the reply is the range's data on the disk, or empty after an error
	kindScrubWrite kind = 22 // repairs a range; the reply is empty, or the error
	kindScrubSync  kind = 23 // the empty reply follows when all earlier changes are durable

	kindScrubSnapshot kind = 31 // checks or repairs a range of a snapshot; see snapshotReply
)

// unreadableHash stands for a block that cannot be read, or does not match its checksum.
func unreadableHash() blockHash { return blockHash(slices.Repeat([]byte{0xff}, hashSize)) }

func hashChecked(data []byte, b checksum.Block) blockHash {
	if b.State < checksum.Unknown {
		return unreadableHash()
	}
	return hashBlock(data)
}

// maxSkippedHole limits the search for the next data.
const maxSkippedHole = 64 << 30

// serveScrub performs a request of a scrub. An error means that the replica cannot stay a member.
func (r *Replica) serveScrub(ctx context.Context, m *message) (reply []byte, err error) {
	if m.kind == kindScrubSync {
		return nil, r.sync()
	}
	if m.kind == kindScrubSnapshot {
		return r.serveSnapshotScrub(ctx, m)
	}
	if !r.contains(m.Range) || m.Len() > ScrubStepSize || m.Start%blockSize != 0 || m.kind == kindScrubWrite && m.Len() != int64(len(m.payload)) {
		return nil, protocolError("cannot scrub from %d to %d", m.Start, m.End)
	}
	switch m.kind {
	case kindScrubHash:
		var request scrubRequest
		if len(m.payload) > 0 && json.Unmarshal(m.payload, &request) != nil {
			return nil, protocolError("the request of a scrub is malformed")
		}
		return r.hashDisk(ctx, &request, m.Range)
	case kindScrubRead:
		if data := make([]byte, m.Len()); r.log.ReadDisk(data, m.Start) == nil {
			return data, nil
		}
		return nil, nil
	}
	// A repair changes nothing that the replica should have, so it needs no stamp. If it fails, the
	// replica is no worse than before, and catching up would not visit the range.
	if err := r.data.Repair(context.WithoutCancel(ctx), m.payload, m.Start); err != nil {
		return []byte(err.Error()), nil
	}
	return nil, nil
}

func (r *Replica) hashDisk(ctx context.Context, request *scrubRequest, part drivers.Range) ([]byte, error) {
	stored, next, err := r.findLiveData(ctx, part, request.ReadsHoles)
	reply := binary.BigEndian.AppendUint64(nil, uint64(next))
	if err != nil || len(stored) == 0 {
		return reply, err
	}
	if err := r.paceScrub(ctx, request, stored.Total()); err != nil {
		return nil, err
	}
	hashes := make([]byte, blockCount(part)*hashSize) // Those of holes are zeros.
	for _, run := range stored {
		found, err := r.hashStored(ctx, run)
		if err != nil {
			return nil, err
		}
		copy(hashes[(run.Start-part.Start)/blockSize*hashSize:], found)
	}
	return append(reply, hashes...), nil
}

func (r *Replica) hashStored(ctx context.Context, part drivers.Range) (reply []byte, _ error) {
	store, data := r.log, make([]byte, part.Len())
	isRead, offset := store.ReadDisk(data, part.Start) == nil, part.Start
	for block := range slices.Chunk(data, blockSize) {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		hash := unreadableHash()
		if isRead || store.ReadDisk(block, offset) == nil {
			checked, err := r.data.Check(ctx, block, offset)
			if err != nil {
				return nil, err
			}
			hash = hashChecked(block, checked[0])
		}
		reply, offset = append(reply, hash[:]...), offset+blockSize
	}
	return reply, nil
}

// handleScrub writes a repair in the order of the stream. It reads and syncs beside the stream, so
// that a slow disk or the rate limit delays no write.
func (f *follower) handleScrub(ctx context.Context, m *message) error {
	serve := func(m *message) error {
		reply, err := f.serveScrub(ctx, m)
		if f.isScrubbing.Store(false); err != nil {
			return err
		}
		// The receiving side of the session notices a broken stream.
		_ = f.send(message{kind: kindAnswer, era: m.era, payload: reply})
		return nil
	}
	// The primary waits for each reply, so a disk that hangs occupies only one thread.
	if f.isScrubbing.Swap(true) {
		return protocolError("a scrub sends two requests at once")
	}
	if m.kind == kindScrubWrite {
		return serve(m)
	}
	request := &message{kind: m.kind, era: m.era, Range: m.Range, payload: slices.Clone(m.payload)}
	f.background.Go(func() {
		if err := serve(request); err != nil && ctx.Err() == nil {
			_ = f.fail(fmt.Errorf("scrub: %w", err)) // The primary receives the error.
			f.conn.Close()
		}
	})
	return nil
}
