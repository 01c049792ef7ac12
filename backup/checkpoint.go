package backup

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn/backup/internal/pieces"
	"github.com/cairn-storage/cairn/internal/block"
)

// checkpoint says that a restore has written all pieces before an offset. The next attempt compares
// the digest with the volume, so it relies neither on flushes nor on finding the same replica.
type checkpoint struct {
	end    int64
	digest uint64 // the sum of pieceDigest over those pieces
}

const checkpointFormat = "%d:%x"

func (c checkpoint) String() string { return fmt.Sprintf(checkpointFormat, c.end, c.digest) }

func pieceDigest(data []byte, offset int64) uint64 {
	h := xxhash.New()
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(offset)))
	h.Write(data)
	return h.Sum64()
}

// verifyCheckpoint returns the checkpoint in text if the volume still has its data, or else the start.
func verifyCheckpoint(ctx context.Context, text string, m *pieces.Manifest, disk block.Reader) checkpoint {
	var c checkpoint
	if _, err := fmt.Sscanf(text, checkpointFormat, &c.end, &c.digest); err != nil || disk == nil {
		return checkpoint{}
	}
	var digest uint64
	buffer := make([]byte, pieces.Size)
	for _, offset := range m.Offsets {
		if offset >= c.end {
			break
		}
		piece := buffer[:min(pieces.Size, m.Size-offset)]
		if ctx.Err() != nil || disk.Read(ctx, piece, offset) != nil { // A new write repairs what is unreadable.
			return checkpoint{}
		}
		digest += pieceDigest(piece, offset)
	}
	if digest != c.digest {
		return checkpoint{}
	}
	return c
}

// checkpointer advances a checkpoint over directories that finish in any order.
type checkpointer struct {
	mu       sync.Mutex
	last     checkpoint
	pending  []pieces.Entry
	finished map[pieces.Entry]uint64
	save     func(string) error
}

func (c *checkpointer) finish(dir pieces.Entry, digest uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finished[dir] = digest
	for before := c.last; len(c.pending) > 0; c.pending = c.pending[1:] {
		digest, ok := c.finished[c.pending[0]]
		switch {
		case !ok && c.last == before:
			return nil
		case !ok:
			return c.save(c.last.String())
		}
		c.last = checkpoint{c.pending[0].End(), c.last.digest + digest}
	}
	return nil
}
