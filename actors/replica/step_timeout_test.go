package replica

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestStepTimeoutScalesWithSize(t *testing.T) {
	for _, tc := range []struct {
		name  string
		op    Op
		size  int64
		want  time.Duration
		thick bool
	}{
		{"moves no data", OpCreate, 1 << 40, time.Minute, false},
		{"writes a thick volume", OpCreate, 10 << 30, time.Minute + 1280*time.Second, true},
		{"small copy", OpSnapshot, 1 << 20, time.Minute, false},
		{"copy of 10 GiB", OpClone, 10 << 30, time.Minute + 1280*time.Second, false},
		{"the largest share does not overflow", OpRevert, cairn.MaxSize, time.Minute + 24*time.Hour, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := &subject{
				Actor: New(Config{}), have: &observation{Object: &drivers.Object{Size: tc.size}, Info: drivers.Info{Thick: tc.thick}},
				want: &Want{Replica: &cairn.Replica{}},
			}
			if got := p.stepTimeout(tc.op); got != tc.want {
				t.Errorf("stepTimeout() = %v, want %v", got, tc.want)
			}
		})
	}
}
