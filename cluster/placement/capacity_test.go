package placement

import (
	"math"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestCapacity(t *testing.T) {
	left := func(n int64) func(*Candidate) { return func(c *Candidate) { c.Provisioned = (100 - n) * gib } }
	thick := func(c *Candidate) { c.Pool.Capabilities, c.Free = append(c.Pool.Capabilities, cairn.CapThick), 30*gib }
	huge := func(c *Candidate) { c.Pool.Total, c.Pool.OverSubscriptionPercent = math.MaxInt64, 1000 }
	uneven := []Candidate{newCandidate("a", "p"), newCandidate("b", "p", left(20)), newCandidate("c", "p", left(10))}
	for name, test := range map[string]struct {
		candidates         []Candidate
		replicas           int
		available, largest int64
	}{
		"one replica":              {uneven, 1, 130 * gib, 100 * gib},
		"two replicas":             {uneven, 2, 30 * gib, 20 * gib},
		"three replicas":           {uneven, 3, 10 * gib, 10 * gib},
		"more replicas than nodes": {[]Candidate{newCandidate("a", "p"), newCandidate("a", "q")}, 2, 0, 0},
		"equal nodes":              {[]Candidate{newCandidate("a", "p"), newCandidate("b", "p"), newCandidate("c", "p")}, 2, 150 * gib, 100 * gib},
		"a node that is down":      {[]Candidate{newCandidate("a", "p", func(c *Candidate) { c.Node.State = cairn.NodeDown })}, 1, 0, 0},
		"a thick pool":             {[]Candidate{newCandidate("a", "p", thick)}, 1, 30 * gib, 30 * gib},
		"no overflow":              {[]Candidate{newCandidate("a", "p", huge), newCandidate("a", "q", huge), newCandidate("b", "p", huge)}, 1, math.MaxInt64, math.MaxInt64},
	} {
		if available, largest, err := Capacity(newRequest(), test.replicas, test.candidates); err != nil || available != test.available || largest != test.largest {
			t.Errorf("%s: got %d and %d (%v), want %d and %d", name, available, largest, err, test.available, test.largest)
		}
	}
}
