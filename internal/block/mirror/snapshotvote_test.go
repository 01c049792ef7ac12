package mirror

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

func TestSnapshotWithoutCertainSumsIsVerifiedByVote(t *testing.T) {
	for name, hasSums := range map[string]bool{"older than the sums": false, "while they are computed": true} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasDamage: true}, 8, func(t *testing.T, w *world, a, _, _ *node) {
				want, p := w.writeBadBlock(), a.running.primary
				if hasSums {
					p.r.cfg.PaceScrub = func(ctx context.Context, _ int) error { sleep(ctx, 5*time.Second); return ctx.Err() }
					w.upgrade(func() time.Duration { return 0 })
					w.pass(time.Second)
				}
				id := w.requestSnapshot()
				w.pass(time.Second)
				w.upgrade(func() time.Duration { return 0 })
				w.pass(time.Second)
				w.mu.Unlock()
				if err := p.CheckRevert(w.ctx, id); err != nil {
					t.Errorf("without damage, CheckRevert() = %v", err)
				}
				w.mu.Lock()
				w.corruptSnapshot(a, id, badSector, 0)
				w.corruptSnapshot(a, id, badSector+1, 0)
				w.mu.Unlock()
				defer w.mu.Lock()

				snapshot, err := p.OpenSnapshot(w.ctx, id)
				if err != nil {
					t.Fatal(err)
				}
				defer snapshot.Close()
				r, data := drivers.Range{Start: badBlock * blockSize, End: (badBlock + 1) * blockSize}, make([]byte, blockSize)
				if hasNoData(w.ctx, snapshot, r) {
					t.Error("the block counts as a hole")
				}
				if err := snapshot.Read(w.ctx, data, r.Start); err != nil || !slices.Equal(decodeSectors(data), want) {
					t.Errorf("the block reads as %v, %v, want %v", decodeSectors(data), err, want)
				}
				if err := p.CheckRevert(w.ctx, id); err == nil || !strings.Contains(err.Error(), "bytes 12288-16383") {
					t.Errorf("CheckRevert() = %v, want an error with the range", err)
				}
			})
		})
	}
}

func TestRevertRejectsSumsOfAnotherVersion(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, _ *node) {
		older := w.requestSnapshot()
		w.pass(time.Second)
		w.writeBadBlock()
		newer := w.requestSnapshot()
		w.pass(time.Second)
		for _, n := range []*node{a, b} {
			good, p := n.sumSnapshots[older], a.running.primary
			n.sumSnapshots[older] = n.sumSnapshots[newer]
			w.mu.Unlock()
			err := p.CheckRevert(w.ctx, older)
			w.mu.Lock()
			if n.sumSnapshots[older] = good; (err != nil) != (n == a) || err != nil && !strings.Contains(err.Error(), "bytes 12288-16383") {
				t.Errorf("with wrong sums on %s, CheckRevert() = %v", n.id, err)
			}
		}
	})
}
