package cairn

import (
	"math"
	"testing"
)

func TestPoolProvisionableBytes(t *testing.T) {
	for _, c := range []struct{ total, reserved, ratio, want int64 }{
		{10 << 30, 0, 100, 10 << 30}, // Without a reserve, a share as large as the pool fits exactly.
		{99, 0, 100, 99},
		{100 << 30, 10, 200, 180 << 30},
		{100, 99, 100, 1},
		{1000, 0, 0, 1000}, // An unset ratio means no oversubscription.
		{0, 0, 1000, 0},
		{-1, 0, 100, 0},
		{math.MaxInt64, 0, 100, math.MaxInt64},
		{math.MaxInt64, 50, 200, math.MaxInt64},
		{1 << 60, 0, 1000, math.MaxInt64},
	} {
		p := &Pool{Total: c.total, ReservedPercent: c.reserved, OverSubscriptionPercent: c.ratio}
		if got := p.Provisionable(); got != c.want {
			t.Errorf("%+v: %d", c, got)
		}
	}
}
