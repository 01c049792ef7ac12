package fsm

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestPoolRetainsItsMountUntilAnotherIsReported(t *testing.T) {
	s := &story{t: t, m: New(), coveredOps: make(map[Op]bool)}
	for _, line := range []string{"init lab", "node n1 version=11", "pools n1 data:1TiB"} {
		s.applyScriptLine(line)
	}
	for _, step := range []struct{ reported, want cairn.PoolMount }{
		{cairn.MountDirectory, cairn.MountDirectory},
		{"", cairn.MountDirectory}, // The disk is missing, or the node has just rejoined.
		{cairn.MountNone, cairn.MountNone},
	} {
		row := *s.m.View().Pool("n1/data")
		row.Mount = step.reported
		result := s.m.Apply(s.m.View().Index()+1, Encode(Meta{At: second}, &RegisterPools{Node: "n1", Pools: []cairn.Pool{row}}))
		if got := s.m.View().Pool("n1/data").Mount; result.Err != nil || got != step.want {
			t.Errorf("after a report of %q: %q with error %v, want %q", step.reported, got, result.Err, step.want)
		}
	}
}
