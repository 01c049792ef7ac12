//go:build replay

package virtual

import (
	"fmt"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/internal/testkit/replay"
)

// TestClustersReplay compares the last events and the counts of two runs of each seed.
func TestClustersReplay(t *testing.T) {
	first := uintFromEnv(t, "CAIRN_VIRTUAL_SEED", 1)
	for seed := first; seed < first+4; seed++ {
		var traces [2][]string
		for i := range traces {
			dir := newScratchDir(t)
			replay.Test(t, seed, func(t *testing.T) {
				w := newSimulatedCluster(t, seed, dir)
				w.runFaultRounds(time.Hour)
				traces[i] = append(w.trace, fmt.Sprint(w.eventCounts))
			})
		}
		for i, event := range traces[0] {
			if i >= len(traces[1]) || event != traces[1][i] {
				t.Errorf("seed %d: the second run lacks event %d: %s", seed, i, event)
				break
			}
		}
	}
}
