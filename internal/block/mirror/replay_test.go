//go:build replay

package mirror

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// TestHistoriesReplay runs each history twice: after others, as a search does, and alone in a new
// process that collects garbage at other times.
func TestHistoriesReplay(t *testing.T) {
	first, seen := testseed.Get(t), map[string]bool{}
	for seed := first; seed < first+defaultHistories; seed++ {
		want := fmt.Sprintf("trace %016x", simulate(t, damagedSetup(seed)).trace.Sum64())
		alone := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run=^TestRandomDamage$")
		alone.Env = []string{fmt.Sprint("CAIRN_SEED=", seed), "CAIRN_MIRROR_HISTORIES=1", "GOGC=50"}
		out, err := alone.Output()
		if got := regexp.MustCompile(`trace \w+`).Find(out); err != nil || string(got) != want {
			t.Errorf("seed %d: alone, the history has %s, %v, want %s", seed, got, err, want)
		}
		seen[want] = true
	}
	if len(seen) != defaultHistories {
		t.Errorf("%d histories have %d traces", defaultHistories, len(seen))
	}
}
