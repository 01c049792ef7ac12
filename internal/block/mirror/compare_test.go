package mirror

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

type interruptedReader struct {
	block.Reader
	afterRead func()
}

func (r interruptedReader) Read(ctx context.Context, data []byte, offset int64) error {
	defer r.afterRead()
	return r.Reader.Read(ctx, data, offset)
}

func TestOlderCopyDoesNotOverwriteBlockOfWitness(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, _, _ *node) {
		p, r, adopted := a.running.primary, w.newBlockRequest(badBlock, 1).bytes(), sectors{7, 7}
		p.mu.Lock()
		c := &comparison{link: p.links[0], era: p.era, timeout: time.Second}
		p.mu.Unlock()
		// Another comparison fails to read the block, and adopts the version of a witness.
		adopt := sync.OnceFunc(func() {
			s := &resolution{p: p, from: p.r.live(), Range: r, data: adopted.encode(make([]byte, blockSize)), hasWitnesses: true}
			s.own, s.verdicts = []checksum.Block{{Expected: checksum.None}}, []verdict{{sum: checksum.Of(s.data)}}
			if err := s.repairLocally(r); err != nil {
				t.Error(err)
			}
		})
		c.from = &source{Reader: checksum.NewReader(p.r.checksumConfig(), interruptedReader{p.r.data, adopt})}
		w.mu.Unlock()
		err := c.copyBatch([]drivers.Range{r}, nil)
		w.mu.Lock()
		w.pass(time.Second)
		if got := w.nodeOf(c.peer.Replica).contentsOf("").block(badBlock); err != nil || !slices.Equal(got, adopted) {
			t.Errorf("the mirror has %v, %v, want %v", got, err, adopted)
		}
		w.writeBadBlock()
	})
}
