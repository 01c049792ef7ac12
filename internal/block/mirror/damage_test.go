package mirror

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// The scenarios damage this block, whose bytes are 12288-16383.
const badBlock, badSector = 3, 3 * sectorsPerBlock

func inSummedWorld(t *testing.T, minCopies int, script func(t *testing.T, w *world, a, b, c *node)) {
	t.Helper()
	inWorldWith(t, setup{minCopies: minCopies, hasSums: true, hasDamage: true}, 8, script)
}

// flip gives the nodes equal bad copies.
func (w *world) flip(nodes ...*node) {
	for _, n := range nodes {
		w.corrupt(n, badSector, flippedBit)
	}
}

// writeBadBlock writes and flushes the block, and returns its data.
func (w *world) writeBadBlock() sectors {
	w.t.Helper()
	w.mustWrite(badBlock, 1)
	if err := w.newBlockRequest(0, 0).flush(w.ctx); err != nil {
		w.t.Fatal(err)
	}
	return sectors{w.lastValue, w.lastValue}
}

func (w *world) readBadBlock() (sectors, error) {
	data, primary := make([]byte, blockSize), w.active.running.primary
	w.mu.Unlock()
	defer w.mu.Lock()
	err := primary.Read(w.ctx, data, badBlock*blockSize)
	return decodeSectors(data), err
}

// expectBlock checks what a read returns, and that all members have the same afterwards.
func (w *world) expectBlock(want sectors) {
	w.t.Helper()
	if got, err := w.readBadBlock(); err != nil || !slices.Equal(got, want) {
		w.t.Errorf("the block reads as %v, %v, want %v", got, err, want)
	}
	w.pass(time.Second)
	for _, n := range w.nodes {
		if got := n.contentsOf("").block(badBlock); n.isMember && !slices.Equal(got, want) {
			w.t.Errorf("%s stores %v, want %v", n.id, got, want)
		}
	}
}

func (w *world) expectLostBlock() {
	w.t.Helper()
	if got, err := w.readBadBlock(); !errors.Is(err, cairn.ErrCorrupt) || !strings.Contains(err.Error(), "bytes 12288-16383") {
		w.t.Errorf("the block reads as %v, %v, want an error with its range", got, err)
	}
}

// expectFindings checks the distinct findings, such as "a repaired".
func (w *world) expectFindings(want ...string) {
	w.t.Helper()
	var got []string
	for _, f := range w.findings {
		if got = append(got, fmt.Sprint(f.Replica, " ", f.Outcome)); f.Start != badBlock*blockSize || f.Len() != blockSize {
			w.t.Errorf("a finding names other blocks: %+v", f)
		}
	}
	if got = slices.Compact(slices.Sorted(slices.Values(got))); !slices.Equal(got, want) {
		w.t.Errorf("the findings are %q, want %q", got, want)
	}
}

func (w *world) restartAll(stop func(*world, *node), meanwhile func()) {
	w.t.Helper()
	stop(w, w.active) // It stops first, so all stay members.
	for _, n := range w.nodes {
		stop(w, n)
	}
	meanwhile()
	for _, n := range w.nodes {
		w.start(n)
	}
	w.mustRecover()
}

func TestDamagedBlockIsRepairedByRead(t *testing.T) {
	for name, c := range map[string]struct {
		damage   func(w *world, a, b *node)
		findings []string
	}{
		"flipped bit": {func(w *world, a, _ *node) { w.flip(a) }, []string{"a repaired"}},
		"lost write":  {func(w *world, a, _ *node) { w.corrupt(a, badSector, 1); w.corrupt(a, badSector+1, 1) }, []string{"a repaired"}},
		"hole":        {func(w *world, a, _ *node) { w.corrupt(a, badSector, 0); w.corrupt(a, badSector+1, 0) }, []string{"a repaired"}},
		"one good copy against two equal bad ones": {func(w *world, a, b *node) { w.flip(a, b) }, []string{"a repaired", "b repaired"}},
		"only a snapshot has it": {func(w *world, _, _ *node) {
			w.requestSnapshot()
			w.pass(time.Second)
			w.flip(w.nodes...)
		}, []string{"a repaired", "b repaired", "c repaired"}},
	} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, 2, func(_ *testing.T, w *world, a, b, _ *node) {
				want := w.writeBadBlock()
				c.damage(w, a, b)
				w.expectBlock(want)
				w.expectFindings(c.findings...)
			})
		})
	}
}

func TestBlockWithoutGoodCopyFailsUntilOverwritten(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, a, b, c *node) {
		w.cutPower(c)
		c.data, c.metadata, c.sums = medium[uint32]{}, medium[[headerSize]byte]{}, medium[string]{}
		c.grow(w.initialSize)
		w.markDown(c)
		w.writeBadBlock()
		w.flip(a, b)
		w.expectLostBlock()
		w.expectFindings("a lost")

		c.isUp = true
		w.start(c)
		w.publish()
		w.mustRecover()
		w.switchActive(c) // The new mirror must not serve its zeros.
		w.restartAll((*world).cutPower, func() {})
		w.expectLostBlock()

		want := w.writeBadBlock()
		w.restartAll((*world).cutPower, func() {})
		w.expectBlock(want)
	})
}

func TestDamageWhileAllReplicasAreDown(t *testing.T) {
	for name, stop := range map[string]func(*world, *node){"stopped": (*world).shutDown, "killed": (*world).kill, "without power": (*world).cutPower} {
		for minCopies := 1; minCopies <= mirroredNodes; minCopies++ {
			for _, age := range []time.Duration{time.Second, time.Minute} {
				t.Run(fmt.Sprintf("%s/min_copies=%d/written %s ago", name, minCopies, age), func(t *testing.T) {
					inSummedWorld(t, minCopies, func(_ *testing.T, w *world, a, _, _ *node) {
						want := w.writeBadBlock()
						w.pass(age)
						w.restartAll(stop, func() { w.flip(a) })
						w.expectBlock(want)
						if name == "stopped" || age > eraDuration {
							w.expectFindings("a repaired")
						} else {
							w.expectFindings() // An interrupted write looks the same, so the pool is not blamed.
						}
					})
				})
			}
		}
	}
}

func TestDamageAfterCrashOfAllWithFullPools(t *testing.T) {
	for minCopies := 1; minCopies <= mirroredNodes; minCopies++ {
		t.Run(fmt.Sprint("min_copies=", minCopies), func(t *testing.T) {
			inSummedWorld(t, minCopies, func(t *testing.T, w *world, a, _, _ *node) {
				want, freedAt := w.writeBadBlock(), time.Now().Add(time.Minute)
				w.restartAll((*world).kill, func() {
					w.flip(a)
					for _, n := range w.nodes {
						n.fullUntil = freedAt
					}
				})
				w.expectBlock(want)
				w.expectFindings()
			})
		})
	}
}

func TestWriteDroppedBeforeCrashOfAllIsRestored(t *testing.T) {
	for minCopies := 1; minCopies <= mirroredNodes; minCopies++ {
		t.Run(fmt.Sprint("min_copies=", minCopies), func(t *testing.T) {
			inSummedWorld(t, minCopies, func(t *testing.T, w *world, a, _, _ *node) {
				want := w.writeBadBlock()
				w.restartAll((*world).cutPower, func() {
					// The old data matches the stored sum.
					w.corrupt(a, badSector, 1)
					w.corrupt(a, badSector+1, 1)
					w.after(0, func() {
						for a.running.primary == nil && w.awaitChange(w.ctx) {
							w.logf("a host waits for the primary")
						}
						if got, err := w.readBadBlock(); !slices.Equal(got, want) {
							t.Errorf("at first, the block reads as %v, %v, want %v", got, err, want)
						}
					})
				})
				w.expectBlock(want)
			})
		})
	}
}

func TestCrashOfAllWithoutMajorityIsReported(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, _, b, c *node) {
		want := w.writeBadBlock()
		w.restartAll((*world).cutPower, func() { w.flip(b); w.corrupt(c, badSector+1, flippedBit) })
		w.expectBlock(want)
		w.expectFindings("a unverified")
	})
}

func TestCrashedMirrorGetsSumsOfEqualBlocks(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, c *node) {
		want := w.writeBadBlock()
		w.kill(b)
		w.start(b)
		if w.mustRecover(); !b.hasCertainSum("", badBlock) {
			t.Error("the mirror's sum is uncertain")
		}
		w.flip(a, c)
		w.expectBlock(want)
	})
}

func TestPartialWriteDoesNotCoverDamage(t *testing.T) {
	for name, victims := range map[string][]int{"primary": {0}, "mirror": {1}, "both mirrors": {1, 2}, "all": {0, 1, 2}} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, _ *node) {
				want := w.writeBadBlock()
				for _, i := range victims {
					w.flip(w.nodes[i])
				}
				if err := a.running.newRequest(badSector+1, 1).write(w.ctx, false); err != nil {
					t.Fatal(err)
				}
				want[1] = w.lastValue
				w.switchActive(b)
				if w.mustRecover(); len(victims) == mirroredNodes {
					w.expectLostBlock()
					want = w.writeBadBlock()
				}
				w.expectBlock(want)
			})
		})
	}
}

func TestEjectedReplicasDoNotUndoFlushedWrite(t *testing.T) {
	inSummedWorld(t, 1, func(_ *testing.T, w *world, _, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		want := w.writeBadBlock()
		w.restartAll((*world).cutPower, func() {}) // Only the mirrors match the primary's stored sum.
		w.expectBlock(want)
		w.expectFindings("a unverified")
	})
}

func TestWitnessDoesNotUndoPendingWrite(t *testing.T) {
	inSummedWorld(t, 3, func(_ *testing.T, w *world, a, b, c *node) {
		w.kill(b)
		w.kill(c)
		w.startWrite(badBlock)
		w.pass(time.Second)
		// A page of sums that cannot be read has this effect.
		w.mu.Unlock()
		_ = a.running.summed.SetSums(w.ctx, badBlock*blockSize, checksum.None)
		w.mu.Lock()
		a.running.summed.Distrust(drivers.Range{End: w.initialSize})
		w.start(b)
		w.start(c)
		w.mustRecover()
		w.expectBlock(sectors{w.lastValue, w.lastValue})
	})
}

func TestDamagedSumsAreRebuilt(t *testing.T) {
	flipSum := func(n *node, page int) {
		n.sums.corrupt(page, flipByte(n.sums.disk[page], badBlock*checksum.SumSize+1))
	}
	for name, damage := range map[string]func(w *world, a *node){
		"one copy":                func(_ *world, a *node) { flipSum(a, firstSumPage) },
		"both copies":             func(_ *world, a *node) { flipSum(a, firstSumPage); flipSum(a, firstSumPage+sumStripePages) },
		"one copy and the block":  func(w *world, a *node) { flipSum(a, firstSumPage); w.flip(a) },
		"lost file and the block": func(w *world, a *node) { a.sums = medium[string]{}; w.flip(a) },
		"lost on all replicas": func(w *world, _ *node) {
			for _, n := range w.nodes {
				n.sums = medium[string]{}
			}
		},
	} {
		for minCopies := 1; minCopies <= 2; minCopies++ {
			t.Run(fmt.Sprintf("%s/min_copies=%d", name, minCopies), func(t *testing.T) {
				inSummedWorld(t, minCopies, func(_ *testing.T, w *world, a, _, _ *node) {
					want := w.writeBadBlock()
					w.restartAll((*world).shutDown, func() { damage(w, a) })
					w.expectBlock(want)
				})
			})
		}
	}
}

func (w *world) upgradeNow() {
	w.upgrade(func() time.Duration { return 0 })
	w.pass(time.Minute)
}

func TestUpgradeWithDifferingReplicas(t *testing.T) {
	for name, victim := range map[string]int{"primary": 0, "mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasDamage: true}, 8, func(_ *testing.T, w *world, _, _, _ *node) {
				want := w.writeBadBlock()
				w.flip(w.nodes[victim])
				w.upgradeNow()
				w.expectFindings(string(w.nodes[victim].id) + " repaired")
				w.expectBlock(want)
			})
		})
	}
	t.Run("no majority", func(t *testing.T) {
		inWorldWith(t, setup{minCopies: 2, hasDamage: true}, 8, func(t *testing.T, w *world, a, b, c *node) {
			want := w.writeBadBlock()
			w.flip(a)
			w.corrupt(b, badSector+1, flippedBit)
			w.upgradeNow()
			w.expectFindings("a unverified")
			if got := w.mustScrub(); len(got.Unrepaired) != 1 || !slices.Equal(c.contentsOf("").block(badBlock), want) {
				t.Errorf("a scrub returns %+v, and the good replica has %v", got, c.data.cache)
			}
			w.expectBlock(w.writeBadBlock())
		})
	})
}

func TestUpgradeReportsRepairFromUnconfirmedCopy(t *testing.T) {
	for name, readable := range map[string]int{"primary": 0, "mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasDamage: true}, 8, func(t *testing.T, w *world, _, _, _ *node) {
				w.writeBadBlock()
				for _, n := range w.nodes {
					n.unreadable[badSector] = n.index != readable
				}
				w.flip(w.nodes[readable])
				w.upgradeNow()
				if !slices.ContainsFunc(w.findings, func(f Finding) bool { return f.Outcome == Unverified }) {
					t.Errorf("the findings are %+v", w.findings)
				}
				w.expectBlock(w.writeBadBlock())
			})
		})
	}
}

func TestWitnessDoesNotUndoRevert(t *testing.T) {
	for name, isRestarted := range map[string]bool{"in its term": false, "after a restart": true} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, 8, func(_ *testing.T, w *world, _, b, c *node) {
				want, id := w.writeBadBlock(), w.requestSnapshot()
				w.pass(time.Second)
				w.upgradeNow() // The snapshot has no sums, but the mirrors' newer data has.
				w.writeBadBlock()
				if w.revert(id); isRestarted {
					w.shutDown(b)
					w.shutDown(c)
					w.pass(time.Second)
					w.restartAll((*world).kill, func() {})
				}
				w.mustRecover()
				w.expectBlock(want)
			})
		})
	}
}

func TestDamagedSnapshotDoesNotSpread(t *testing.T) {
	for name, hasSums := range map[string]bool{"with sums": true, "older than the sums": false} {
		for kind, value := range map[string]uint32{"flipped": flippedBit, "hole": 0} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				inWorldWith(t, setup{minCopies: 2, hasSums: hasSums, hasDamage: true}, 8, func(t *testing.T, w *world, a, _, _ *node) {
					want, id := w.writeBadBlock(), w.requestSnapshot()
					w.pass(time.Second)
					w.upgradeNow()
					w.writeBadBlock()
					w.corruptSnapshot(a, id, badSector, value)
					w.corruptSnapshot(a, id, badSector+1, value)
					r := w.newBlockRequest(badBlock, 1)
					r.started = 1 // It does not skip holes.
					if err := r.readSnapshot(w.ctx, id); err != nil {
						t.Error(err)
					}
					if !hasSums {
						w.expectFindings("a bypassed")
					} else {
						w.expectFindings("a repaired")
						w.revert(id)
						w.mustRecover()
						w.expectBlock(want)
					}
				})
			})
		}
	}
}

func TestFailedCheckpointIsRepeated(t *testing.T) {
	for name, victim := range map[string]int{"primary": 0, "mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, 2, func(t *testing.T, w *world, _, _, _ *node) {
				w.writeBadBlock()
				n := w.nodes[victim]
				n.fullUntil = time.Now().Add(2 * time.Minute)
				if w.pass(2 * time.Minute); n.running.replica.Checksums().Err == nil || w.counts["ejections"] > 0 {
					t.Error("the full disk is not reported, or has ejected a replica")
				}
			})
		})
	}
}

// TestCheckpointFollowsRepair checks a change that no stamp covers.
func TestCheckpointFollowsRepair(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, _, b, _ *node) {
		b.failedAt = time.Now()
		b.damage(badSector)
		w.upgrade(func() time.Duration { return 0 })
		w.pass(10 * time.Second)
		w.expectFindings("b repaired")
		replica := b.running.replica
		w.mu.Unlock()
		err := replica.checkpoint(w.ctx)
		if w.mu.Lock(); err != nil {
			t.Fatal(err)
		}
		w.checkDurableSums(b)
	})
}

func TestFailedSyncOfAllIsNotDamage(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, _, _, _ *node) {
		want := w.writeBadBlock()
		w.mustWrite(badBlock, 1)
		for _, n := range w.nodes {
			clear(n.data.isDirty) // The kernel reports this loss at the next sync.
			n.syncErrors, n.syncTime = 1, 10*time.Millisecond
		}
		if err := w.newBlockRequest(0, 0).flush(w.ctx); err == nil {
			t.Error("the flush has succeeded")
		}
		w.pass(time.Second)
		w.mustRecover()
		w.expectBlock(want)
		w.expectFindings()
	})
}
