package mirror

import (
	"testing"
	"time"
)

func TestProgressCoversAllPasses(t *testing.T) {
	const snapshots, changed = 4, 32
	const total = (snapshots + 1) * changed * blockSize
	inWorldWith(t, queueSetup(), 4*changed, func(t *testing.T, w *world, a, b, _ *node) {
		w.shutDown(b)
		for i := range snapshots {
			w.mustWrite(i*changed, changed)
			w.requestSnapshot()
			w.pass(time.Second)
		}
		w.mustWrite(0, changed)
		b.bandwidth = 2 * blockSize
		w.start(b)
		w.pass(12 * time.Second)
		first, start := statusOf(a.running.primary, b), time.Now()
		for last := first; !b.isMember; w.pass(time.Second) {
			s := statusOf(a.running.primary, b)
			if s.Total != total || s.Compared < last.Compared || time.Since(start) > time.Hour {
				t.Fatalf("the status goes from %+v to %+v; want a total of %d", last, s, total)
			}
			last = s
		}
		if took := time.Since(start); (took - first.Remaining).Abs() > took/3 {
			t.Errorf("the estimate was %s, and the rest took %s", first.Remaining, took)
		}
		b.bandwidth = 0
	})
}
