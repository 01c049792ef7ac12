package mirror

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/writelog"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
)

const defaultHistories = 60

// TestRandomFaults runs hosts and the engine under random faults, and checks every response against
// the history. CAIRN_MIRROR_HISTORIES sets the number of histories. A history's seed repeats its
// setup, and under `make histories` also its course.
func TestRandomFaults(t *testing.T) {
	runHistories(t, randomSetup, "writes", "reads", "flushes", "snapshots", "snapshot reads", "ejections", "failovers", "handovers", "losses", "reverts", "scrubs", "upgrades", "received sync points", "sectors recorded as equal", "sectors that a backup skips", "logged blocks at power failures")
}

// TestRandomDamage adds silent damage to the faults. A read must return what was written, and may
// fail only if no member has a good copy.
func TestRandomDamage(t *testing.T) {
	runHistories(t, damagedSetup, "reads", "snapshot reads", "losses", "repaired ranges", "snapshot scrubs", "lost ranges")
}

// TestRandomDenseDamage lets the faults hit few blocks in a short time, so that they overlap.
func TestRandomDenseDamage(t *testing.T) {
	runHistories(t, func(seed uint64) setup {
		s := damagedSetup(seed)
		s.initialSize, s.callsPerFault, s.syncInterval = int64(2+seed/4%2)*blockSize, 10+s.callsPerFault/4, 0
		return s
	}, "reads", "losses", "repaired ranges", "lost ranges")
}

// runHistories fails if the histories lack any of the events.
func runHistories(t *testing.T, newSetup func(seed uint64) setup, events ...string) {
	t.Helper()
	count, err := strconv.Atoi(cmp.Or(os.Getenv("CAIRN_MIRROR_HISTORIES"), strconv.Itoa(defaultHistories)))
	if err != nil {
		t.Fatal(err)
	}
	first, totals := testseed.Get(t), map[string]int{}
	for seed := first; seed < first+uint64(count); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := simulate(t, newSetup(seed))
			t.Logf("trace %016x", w.trace.Sum64())
			for name, n := range w.counts {
				totals[name] += n
			}
		})
	}
	t.Logf("%d histories: %v", count, totals)
	for _, name := range events {
		if count >= defaultHistories && totals[name] == 0 && !t.Failed() {
			t.Errorf("the histories have no %s", name)
		}
	}
}

// simulate runs one history, and returns the world in which it has ended.
func simulate(t *testing.T, s setup) (w *world) {
	replay.Test(t, s.seed, func(t *testing.T) {
		w = newWorld(t, s)
		defer w.close()
		defer w.lock()()
		w.runHistory()
	})
	return w
}

func damagedSetup(seed uint64) setup {
	s := randomSetup(seed)
	s.hasSums, s.hasDamage = true, true
	s.hidesHoles = false // A scrub would leave the damage in them.
	return s
}

func randomSetup(seed uint64) setup {
	rng := rand.New(rand.NewPCG(seed, 0))
	delay := func() time.Duration { return 200 * time.Microsecond << (2 * rng.IntN(4)) }
	s := setup{
		seed: seed, minCopies: []int{1, 2, 3, 2}[seed%4], initialSize: int64(2+rng.IntN(5)) * blockSize,
		diskDelay: delay(), netDelay: delay(), raftDelay: 2 * delay(), callsPerFault: 15 << rng.IntN(4),
	}
	count := func() int { return rng.IntN(4) } // 0 selects the unit of the product.
	size := func() int64 { return int64(count()) * blockSize }
	s.units = units{
		regionSize: blockSize << rng.IntN(2), scrubStep: size(), compareStep: size(), sumsWindow: 2 * size(),
		stampsPerPage: count(), sumsPerPage: count(), unitsPerBookmark: count(), pagesInBarrier: count(),
		saveInterval: time.Duration(count()), changeShape: changes.Shape{UnitSize: blockSize << (count() / 3), Fanout: int64(2 + rng.IntN(2))},
	}
	s.minSharedPayload = int(seed%4) * blockSize
	s.hidesHoles = seed%11 < 4
	if seed%3 == 0 {
		s.syncInterval = 500 * time.Millisecond << rng.IntN(5)
	}
	s.hasSums, s.isUpgraded, s.sumCacheSize = seed%5 < 3, seed%5 == 3, []int64{0, pageSize, 1 << 20}[rng.IntN(3)]
	if s.lacksRecords = seed%7 == 0; s.lacksRecords {
		s.isUpgraded = seed%2 == 0
	}
	s.hasLog, s.logShape = seed%13 > 2, writelog.Shape{
		SegmentSize: int64(6+2*count()) * blockSize, LargeWrite: int64(2+rng.IntN(3)) * sectorSize, HotSize: size(), MaxUnsynced: uint64(count()),
	}
	return s
}
