package nbd

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// TestRateLimit checks that the limits apply to all clients of a volume combined, and that removing
// them takes effect.
func TestRateLimit(t *testing.T) {
	const piece = 64 << 10
	for name, c := range map[string]struct {
		rate cairn.Rate
		want time.Duration // duration of 40 requests of 64 KiB after an idle period
	}{
		"none":       {cairn.Rate{}, 0},
		"operations": {cairn.Rate{Operations: 100}, 290 * time.Millisecond},
		"bytes":      {cairn.Rate{Bytes: 20 * piece}, 1850 * time.Millisecond},
		"both":       {cairn.Rate{Operations: 10, Bytes: 20 * piece}, 3800 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, nil)
				f.spec.Rate = c.rate
				f.mustExport()
				one, other := f.mustConnect(writer), f.mustConnect(writer)
				start := time.Now()
				for i := range 20 {
					f.must(one.write(uint64(i%8)*piece, strings.Repeat("x", piece)))
					if _, err := other.read(0, piece); err != nil {
						t.Fatal(err)
					}
				}
				if took := time.Since(start); took != c.want {
					t.Errorf("took %v, want %v", took, c.want)
				}
				f.spec.Rate = cairn.Rate{}
				f.mustExport()
				start = time.Now()
				f.must(one.write(0, "free"))
				if took := time.Since(start); took != 0 {
					t.Errorf("without a limit a write took %v", took)
				}
			})
		})
	}
}

// TestRateLimitDoesNotDelayUnexport checks that Unexport interrupts a request that waits for the
// rate limiter.
func TestRateLimitDoesNotDelayUnexport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		f.spec.Rate = cairn.Rate{Bytes: 1}
		f.mustExport()
		c := f.mustConnect(writer)
		f.must(c.write(0, "much"))
		f.must(c.sendRequest(cmdRead, 0, 0, 1<<10, ""))
		synctest.Wait()
		start := time.Now()
		f.must(f.e.Unexport(f.ctx, f.spec.ID))
		if took := time.Since(start); took != 0 {
			t.Errorf("Unexport took %v", took)
		}
	})
}
