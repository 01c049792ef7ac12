package placement

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Capacity returns the total size of the shares that still fit, and the size of the largest one.
// Each share has that many replicas, on different nodes. req.Size is ignored.
func Capacity(req Request, replicas int, candidates []Candidate) (available, largest int64, err error) {
	j, err := newEvaluator(req, candidates)
	if err != nil {
		return 0, 0, err
	}
	sums, maxima := map[cairn.NodeID]int64{}, map[cairn.NodeID]int64{}
	for _, c := range candidates {
		left := c.Pool.Available(c.Provisioned)
		if c.Free >= 0 && slices.Contains(c.Pool.Capabilities, cairn.CapThick) {
			left = min(left, c.Free-c.Pool.Total/100*c.Pool.ReservedPercent)
		}
		// A pool or a type's filter can have a minimum size, or a maximum.
		accepts := func(size int64) bool {
			j.Size = size
			return j.firstFilterRejection(c) == nil
		}
		if left <= 0 || !accepts(left) && !accepts(max(1, c.Pool.Storage.MinShareSize())) {
			continue
		}
		sums[c.Pool.Node] = addSaturating(sums[c.Pool.Node], left)
		maxima[c.Pool.Node] = max(maxima[c.Pool.Node], left)
	}
	if len(sums) < replicas {
		return 0, 0, nil
	}
	// The i largest nodes hold at most i replicas of each share, so the others limit the total.
	available = math.MaxInt64
	nodes := sortedDescending(sums)
	for i := range replicas {
		var rest int64
		for _, left := range nodes[i:] {
			rest = addSaturating(rest, left)
		}
		available = min(available, rest/int64(replicas-i))
	}
	return available, sortedDescending(maxima)[replicas-1], nil
}

func addSaturating(a, b int64) int64 { return a + min(b, math.MaxInt64-a) }

func sortedDescending(sizes map[cairn.NodeID]int64) []int64 {
	return slices.SortedFunc(maps.Values(sizes), func(a, b int64) int { return cmp.Compare(b, a) })
}
