package mirror

import (
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/internal/block/writelog"
)

func TestSoleReplicaVerifiesLargeWriteAfterPause(t *testing.T) {
	for name, test := range map[string]struct {
		pause     time.Duration
		isDamaged bool
		want      []Outcome
	}{
		"intact":             {3 * quietTime, false, nil},
		"damaged":            {3 * quietTime, true, []Outcome{Lost}},
		"damaged, too early": {0, true, []Outcome{Unverified}},
	} {
		t.Run(name, func(t *testing.T) {
			s := setup{minCopies: 1, hasSums: true, hasLog: true, hasDamage: true}
			s.logShape = writelog.Shape{SegmentSize: 16 * blockSize, LargeWrite: blockSize}
			inWorldWith(t, s, 8, func(t *testing.T, w *world, a, b, c *node) {
				w.kill(b)
				w.kill(c)
				w.pass(2 * eraDuration)
				w.mustWrite(badBlock, 1)
				if err := w.newBlockRequest(0, 1).flush(w.ctx); err != nil {
					t.Fatal(err)
				}
				w.pass(test.pause)
				if w.kill(a); test.isDamaged {
					w.flip(a)
				}
				w.start(a)
				w.pass(eraDuration)
				_, err := w.readBadBlock()
				var got []Outcome
				for _, f := range w.findings {
					got = append(got, f.Outcome)
				}
				if !slices.Equal(slices.Compact(got), test.want) {
					t.Errorf("the findings are %+v, and the read returns %v", w.findings, err)
				}
				w.mustWrite(badBlock, 1)
				w.start(b)
				w.start(c)
			})
		})
	}
}
