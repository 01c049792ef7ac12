package mirror

import (
	"context"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

// longLatency is so far above the time of the disks that a request's time counts its round trips.
const longLatency = 50 * time.Millisecond

// roundTripsOf unlocks the world during a request, and returns how many round trips in series it took.
func (w *world) roundTripsOf(request func() error) int {
	w.t.Helper()
	start := time.Now()
	w.mu.Unlock()
	err := request()
	if w.mu.Lock(); err != nil {
		w.t.Fatal(err)
	}
	return int(time.Since(start) / (2 * longLatency))
}

func TestRoundTripsOfEachRequest(t *testing.T) {
	const blocks = 64
	// The history stays valid, because the volume has only zeros.
	small, large := make([]byte, blockSize), make([]byte, blocks*blockSize)
	for name, tc := range map[string]struct {
		request func(context.Context, *Primary) error
		want    int
	}{
		"read":              {func(ctx context.Context, p *Primary) error { return p.Read(ctx, large, 0) }, 0},
		"write":             {func(ctx context.Context, p *Primary) error { return p.Write(ctx, small, 0) }, 1},
		"partial write":     {func(ctx context.Context, p *Primary) error { return p.Write(ctx, small, sectorSize) }, 1},
		"large write":       {func(ctx context.Context, p *Primary) error { return p.Write(ctx, large, 0) }, 1},
		"FUA write":         {func(ctx context.Context, p *Primary) error { return p.WriteDurably(ctx, small, 0) }, 1},
		"partial FUA write": {func(ctx context.Context, p *Primary) error { return p.WriteDurably(ctx, small, sectorSize) }, 1},
		"large FUA write":   {func(ctx context.Context, p *Primary) error { return p.WriteDurably(ctx, large, 0) }, 1},
		"flush":             {func(ctx context.Context, p *Primary) error { return p.Flush(ctx) }, 1},
		"trim":              {func(ctx context.Context, p *Primary) error { return p.Zero(ctx, drivers.Range{End: p.Size()}, true) }, 1},
		"block status": {func(ctx context.Context, p *Primary) error {
			_, err := p.Extents(ctx, drivers.Range{End: p.Size()})
			return err
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasSums: true, hasLog: true}, blocks, func(t *testing.T, w *world, a, b, c *node) {
				w.mustZero(blocks)
				w.pass(2 * eraDuration) // The request then also needs a new stamp.
				a.latency, b.latency, c.latency = longLatency, longLatency, longLatency
				primary := a.running.primary
				if got := w.roundTripsOf(func() error { return tc.request(w.ctx, primary) }); got != tc.want {
					t.Errorf("got %d round trips, want %d", got, tc.want)
				}
			})
		})
	}
}

func (w *world) mustZero(blocks int) {
	w.t.Helper()
	if err := w.newBlockRequest(0, blocks).write(w.ctx, true); err != nil {
		w.t.Fatal(err)
	}
}

func TestSlowMirrorDelaysNoReadOfOtherBlocks(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true, hasLog: true}, 16, func(t *testing.T, w *world, a, b, _ *node) {
		b.latency = 10 * longLatency
		primary, isFlushed := a.running.primary, false
		w.startWrite(0)
		w.after(0, func() { isFlushed = w.newBlockRequest(0, 0).flush(w.ctx) == nil })
		w.pass(time.Millisecond)
		got := w.roundTripsOf(func() error { return primary.Read(w.ctx, make([]byte, blockSize), blockSize) })
		if got != 0 || isFlushed || !b.isMember {
			t.Errorf("the read took %d round trips; the flush has ended: %t; the mirror is a member: %t", got, isFlushed, b.isMember)
		}
	})
}

func TestWritesContinueDuringFlushOfMirror(t *testing.T) {
	const syncTime = 500 * time.Millisecond
	inWorldWith(t, setup{minCopies: 2, hasSums: true, hasLog: true}, 16, func(t *testing.T, w *world, _, b, _ *node) {
		w.mustZero(16)
		flush := func() error { return w.newBlockRequest(0, 0).flush(w.ctx) }
		if err := flush(); err != nil {
			t.Fatal(err)
		}
		// The receiver runs the first slow flush itself, because the previous one was quick.
		b.syncTime = syncTime
		for _, limit := range []time.Duration{maxInlineFlush + quickFlush, quickFlush} {
			w.mustZero(1)
			isFlushed := false
			w.after(0, func() { isFlushed = flush() == nil })
			w.pass(time.Millisecond)
			start := time.Now()
			if w.mustZero(1); time.Since(start) > limit || isFlushed {
				t.Errorf("a write took %s, want at most %s; the flush has ended: %t", time.Since(start), limit, isFlushed)
			}
			if w.pass(3 * syncTime); !isFlushed || !b.isMember {
				t.Fatalf("the flush has ended: %t; the mirror is a member: %t", isFlushed, b.isMember)
			}
		}
	})
}
