package mirror

import (
	"context"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// scrubOnce runs a primary's scrub from start to end, and returns the sum of its steps.
func (w *world) scrubOnce(p *Primary) (sum ScrubStep, err error) {
	w.mu.Unlock()
	defer w.mu.Lock()
	sum.Repaired = map[cairn.ReplicaID]int64{}
	for !sum.IsLast && err == nil {
		var step ScrubStep
		step, err = p.Scrub(w.ctx, sum.Next)
		for id, bytes := range step.Repaired {
			sum.Repaired[id] += bytes
		}
		sum.Next, sum.IsLast, sum.Copies, sum.Unrepaired = step.Next, step.IsLast, step.Copies, append(sum.Unrepaired, step.Unrepaired...)
	}
	return sum, err
}

func (w *world) mustScrub() ScrubStep {
	w.t.Helper()
	sum, err := w.scrubOnce(w.active.running.primary)
	if err != nil {
		w.t.Fatal(err)
	}
	return sum
}

// runScrubs scrubs with any process that believes it is the primary. Without silent damage,
// a scrub may find something only after one of its reads has failed.
func (w *world) runScrubs(ctx context.Context) {
	defer w.lock()()
	rarity := time.Duration(1) << w.rng.IntN(8) // Frequent scrubs repair damage before it meets other faults.
	for w.sleepUnlocked(ctx, rarity*w.randomDuration()/8) {
		p := w.randomNode().running
		if p == nil || p.primary == nil {
			continue
		}
		if len(w.wantedSnapshots) > 0 && w.rng.IntN(8) == 0 {
			p.scrubRandomSnapshot()
			continue
		}
		sum, err := w.scrubOnce(p.primary)
		if err == nil {
			w.counts["scrubs"]++
		}
		if len(sum.Repaired)+len(sum.Unrepaired) > 0 && !w.hasDamage && len(w.wasDamaged) == 0 && w.counts["scrub errors"] == 0 {
			w.failf("%s: a scrub finds damage where there is none: %+v", p.id, sum)
		}
	}
}

func (p *process) scrubRandomSnapshot() {
	primary, id := p.primary, p.wantedSnapshots[p.rng.IntN(len(p.wantedSnapshots))]
	n := uint64(p.counts["snapshot scrubs"])
	spec := SnapshotScrub{ID: id, SkipsLive: n%2 == 1, Sample: Sample{Period: (n + 1) % 3, Seed: n}}
	if i := slices.Index(p.wantedSnapshots, id); i > 0 {
		spec.Base = p.wantedSnapshots[i-1]
	}
	p.mu.Unlock()
	step, err := primary.ScrubSnapshot(p.ctx, spec, 0)
	if p.mu.Lock(); err == nil {
		p.counts["snapshot scrubs"]++
	}
	if len(step.Repaired)+len(step.Unrepaired)+len(step.Damaged) > 0 && !p.hasDamage && len(p.wasDamaged) == 0 {
		p.failf("%s: a scrub of snapshot %s finds damage where there is none: %+v", p.id, id, step)
	}
}

// damage changes a sector on the disk and in the page cache, without an error.
func (n *node) damage(sector int) {
	value := 1<<31 + uint32(n.index)
	n.data.disk[sector], n.data.cache[sector] = value, value
}

func TestScrubRepairsMinority(t *testing.T) {
	const block, sector = 3, 3 * sectorsPerBlock
	type repairs = map[cairn.ReplicaID]int64
	for name, c := range map[string]struct {
		damage       func(w *world, a, b, c *node)
		repaired     repairs
		isUnrepaired bool
	}{
		"no damage":             {func(*world, *node, *node, *node) {}, nil, false},
		"mirror":                {func(_ *world, _, b, _ *node) { b.damage(sector) }, repairs{"b": blockSize}, false},
		"primary":               {func(_ *world, a, _, _ *node) { a.damage(sector) }, repairs{"": blockSize}, false},
		"behind the page cache": {func(_ *world, _, _, c *node) { c.data.disk[sector]++ }, repairs{"c": blockSize}, false},
		"adjacent blocks of all": {func(_ *world, a, b, c *node) {
			a.damage(0)
			a.damage(2)
			b.damage(4)
			c.damage(6)
		}, repairs{"": 2 * blockSize, "b": blockSize, "c": blockSize}, false},
		"lost data": {func(_ *world, _, b, _ *node) { clear(b.data.disk); clear(b.data.cache) }, repairs{"b": 8 * blockSize}, false},
		"one readable copy": {func(_ *world, a, b, _ *node) {
			a.unreadable[sector], b.unreadable[sector] = true, true
		}, repairs{"": blockSize, "b": blockSize}, false},
		"three different copies":   {func(_ *world, a, b, _ *node) { a.damage(sector); b.damage(sector) }, nil, true},
		"two readable ones differ": {func(_ *world, a, b, _ *node) { a.damage(sector); b.unreadable[sector] = true }, nil, true},
		"no readable copy": {func(w *world, _, _, _ *node) {
			for _, n := range w.nodes {
				n.unreadable[sector] = true
			}
		}, nil, true},
		"two members":  {func(w *world, _, b, c *node) { w.kill(c); w.pass(time.Second); b.damage(sector) }, nil, true},
		"repair fails": {func(_ *world, _, b, _ *node) { b.damage(sector); b.fullUntil = time.Now().Add(time.Second) }, nil, true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 8, func(t *testing.T, w *world, a, b, third *node) {
				good := slices.Clone(a.data.disk)
				c.damage(w, a, b, third)
				want, members := []sectors{good, good, good}, w.memberCount()
				var unrepaired []drivers.Range
				if c.isUnrepaired {
					want = []sectors{slices.Clone(a.data.disk), slices.Clone(b.data.disk), slices.Clone(third.data.disk)}
					unrepaired = []drivers.Range{{Start: block * blockSize, End: (block + 1) * blockSize}}
				}
				if got := w.mustScrub(); !maps.Equal(got.Repaired, c.repaired) || !slices.Equal(got.Unrepaired, unrepaired) || got.Copies != members {
					t.Errorf("the result is %+v", got)
				}
				for i, n := range w.nodes {
					if !slices.Equal(n.data.disk, want[i]) || !c.isUnrepaired && len(n.unreadable) > 0 {
						t.Errorf("the disk of %s has %v, want %v", n.id, n.data.disk, want[i])
					}
				}
				if w.pass(2 * time.Second); w.memberCount() != members {
					t.Error("a mirror was ejected")
				}
				// A host's write resolves any difference.
				w.start(third)
				w.mustWrite(block, 1)
				if got, err := w.scrubOnce(w.mustRecover()); err != nil || len(got.Repaired)+len(got.Unrepaired) > 0 {
					t.Errorf("the second scrub returns %+v, %v", got, err)
				}
			})
		})
	}
}

// TestScrubRepairsUnderWrites damages one replica at a time while a host writes to the same blocks.
func TestScrubRepairsUnderWrites(t *testing.T) {
	first := testseed.Get(t)
	for seed := first; seed < first+20; seed++ {
		synctest.Test(t, func(t *testing.T) {
			s := randomSetup(seed)
			s.syncInterval, s.hasSums = 0, false // Without checksums, a standby would copy the damage.
			w := newWorld(t, s)
			defer w.close()
			defer w.lock()()
			w.mustRecover()
			for range 10 {
				w.damageAndScrubUnderWrites()
			}
			w.checkAtRest()
		})
	}
}

func (w *world) damageAndScrubUnderWrites() {
	victim, total := w.randomNode(), len(w.versions)
	for range 1 + w.rng.IntN(total) {
		victim.damage(w.rng.IntN(total))
	}
	done := make(chan struct{})
	w.after(0, func() {
		defer close(done)
		for range 8 {
			if !w.sleepUnlocked(w.ctx, w.randomDelay(8*(w.diskDelay+w.netDelay))) || w.ctx.Err() != nil {
				return
			}
			_ = w.active.running.newRequest(w.rng.IntN(total), 1).write(w.ctx, false) // It checks its own error.
		}
	})
	busy := w.mustScrub()
	w.mu.Unlock()
	<-done
	w.mu.Lock()
	// The first scrub leaves the blocks that were written during each attempt.
	if quiet := w.mustScrub(); len(busy.Unrepaired)+len(quiet.Unrepaired) > 0 {
		w.failf("the damage to %s is not repaired: %+v, %+v", victim.id, busy, quiet)
	}
	for _, n := range w.nodes {
		if !slices.Equal(n.data.cache, victim.data.cache) {
			w.failf("%s has %v, but %s has %v", n.id, n.data.cache, victim.id, victim.data.cache)
		}
	}
	for id := range busy.Repaired {
		if id != victim.id && (id != "" || victim != w.active) {
			w.failf("a scrub repairs %q, but %s was damaged", id, victim.id)
		}
	}
	if err := w.active.running.newRequest(0, total).read(w.ctx); err != nil || w.ctx.Err() != nil {
		w.t.Fatal("the volume cannot be read: ", err)
	}
}

func TestRepairDoesNotOverwriteNewerWrite(t *testing.T) {
	for name, victim := range map[string]int{"primary": 0, "mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 8, func(t *testing.T, w *world, a, _, c *node) {
				for block := range 8 {
					w.nodes[victim].damage(block * sectorsPerBlock)
				}
				// The writes come after the comparison, while the primary waits for this sync.
				c.syncTime = 500 * time.Millisecond
				w.after(100*time.Millisecond, func() { w.mustWrite(1, 1); w.mustWrite(3, 1); w.mustWrite(5, 1) })
				got := w.mustScrub()
				if sizes := slices.Collect(maps.Values(got.Repaired)); !slices.Equal(sizes, []int64{5 * blockSize}) || !slices.Equal(w.nodes[victim].data.cache, c.data.cache) {
					t.Errorf("the result is %+v, and the replicas have %v and %v", got, w.nodes[victim].data.cache, a.data.cache)
				}
			})
		})
	}
}

func TestScrubIgnoresWriteThatPrimaryHasNotFinished(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, a, _, _ *node) {
		// The write reaches the mirrors, and waits for its stamp on the primary.
		unblock := a.running.replica.stamps.writing.lock()
		w.startWrite(0)
		w.after(time.Second, unblock)
		if got := w.mustScrub(); len(got.Repaired)+len(got.Unrepaired) > 0 {
			t.Errorf("the result is %+v", got)
		}
	})
}

func TestLostWritebackDoesNotOutvotePrimary(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, a, b, c *node) {
		w.mustWrite(0, 1)
		want := slices.Clone(a.data.cache)
		for _, n := range []*node{b, c} {
			clear(n.data.isDirty) // The kernel reports this loss at the next sync.
			n.syncErrors = 1
		}
		if got, err := w.scrubOnce(a.running.primary); err == nil || !slices.Equal(a.data.cache, want) {
			t.Errorf("the scrub returns %+v, %v; the primary has %v, want %v", got, err, a.data.cache, want)
		}
	})
}

func TestSlowScrubDelaysNoHost(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, a, b, c *node) {
		a.readTime, b.readTime = 15*time.Second, 15*time.Second
		c.unreadable[sectorsPerBlock] = true
		var got ScrubStep
		w.after(0, func() { got, _ = w.scrubOnce(a.running.primary) })
		if longest := w.longestWrite(100 * time.Second); longest > 10*time.Millisecond || w.memberCount() != 3 || got.Repaired["c"] != blockSize {
			t.Errorf("a host has waited for %s; there are %d members; the result is %+v", longest, w.memberCount(), got)
		}
	})
}

func TestScrubSkipsHoles(t *testing.T) {
	const blocksPerStep = ScrubStepSize / blockSize
	inWorld(t, 2, 8, func(t *testing.T, w *world, a, _, _ *node) {
		w.wantedSize = 4 * ScrubStepSize
		w.publish()
		w.pass(time.Second)
		w.mustWrite(blocksPerStep-1, 1)
		p := a.running.primary
		w.mu.Unlock()
		step, err := p.Scrub(w.ctx, ScrubStepSize)
		if w.mu.Lock(); err != nil || !step.IsLast || w.counts["bytes scrubbed"] > 0 {
			t.Errorf("the step returns %+v, %v, and has read %d bytes", step, err, w.counts["bytes scrubbed"])
		}
		// Data on one replica counts, although the others have a hole.
		w.nodes[1].damage(3 * blocksPerStep * sectorsPerBlock)
		if got := w.mustScrub(); got.Repaired["b"] != blockSize {
			t.Errorf("the result is %+v", got)
		}
	})
}

func TestCatchingUpIsPacedUnlessHostsWait(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, a, b, c *node) {
		a.running.replica.cfg.PaceCopies = func(ctx context.Context, bytes int) error {
			sleep(ctx, time.Duration(bytes/blockSize)*time.Minute)
			return ctx.Err()
		}
		w.kill(b)
		w.mustWrite(0, 8)
		w.start(b)
		if w.pass(time.Minute); b.isMember {
			t.Error("the mirror has caught up faster than the rate limit allows")
		}
		if _, err := w.scrubOnce(a.running.primary); err == nil {
			t.Error("a scrub does not wait for the mirror")
		}
		w.kill(c)
		if longest := w.longestWrite(time.Second); longest > 100*time.Millisecond {
			t.Errorf("a host has waited for %s", longest)
		}
		w.start(c)
	})
}

func TestScrubIgnoresPartialBlockThatGrows(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, hasSums: true}, 4, func(t *testing.T, w *world, _, _, _ *node) {
		grow := func() {
			w.wantedSize += sectorSize
			w.publish()
			w.pass(200 * time.Millisecond)
			if err := w.active.running.newRequest(len(w.versions)-1, 1).write(w.ctx, false); err != nil {
				t.Error(err)
			}
		}
		grow()
		for _, n := range w.nodes {
			n.readTime = time.Second
		}
		w.after(100*time.Millisecond, grow)
		if got := w.mustScrub(); len(got.Repaired)+len(got.Unrepaired) > 0 {
			t.Errorf("the result is %+v", got)
		}
		for _, n := range w.nodes {
			n.readTime = 0
		}
	})
}

func TestScrubCopiesNoBlockThatContradictsTheChecksum(t *testing.T) {
	const block, sector = 1, sectorsPerBlock
	inWorldWith(t, setup{minCopies: 2, hasSums: true}, 4, func(t *testing.T, w *world, a, b, c *node) {
		want := a.data.disk[sector]
		for _, n := range []*node{b, c} {
			n.running.replica.data.Distrust(drivers.Range{Start: block * blockSize, End: (block + 1) * blockSize})
			w.corrupt(n, sector, flippedBit)
		}
		if got := w.mustScrub(); a.data.cache[sector] != want || len(got.Unrepaired) != 1 {
			t.Errorf("the primary has %d, want %d; the result is %+v", a.data.cache[sector], want, got)
		}
		w.mustWrite(block, 1)
	})
}
