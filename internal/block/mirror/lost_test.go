package mirror

import (
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// loseBadBlock leaves a replica as a partial write to a damaged block does.
func (w *world) loseBadBlock(n *node) {
	w.t.Helper()
	w.flip(n)
	sums := n.running.summed
	w.mu.Unlock()
	err := sums.SetSums(w.ctx, badBlock*blockSize, checksum.None|checksum.Lost)
	if w.mu.Lock(); err != nil {
		w.t.Fatal(err)
	}
}

func TestCrashAfterWriteToLostBlockRevivesNoOldData(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, _, _, _ *node) {
		for _, n := range w.nodes {
			w.loseBadBlock(n)
		}
		w.mustWrite(badBlock, 1)
		for _, n := range w.nodes {
			clear(n.data.isDirty) // The power fails before any writeback.
		}
		w.restartAll((*world).cutPower, func() {})
		w.expectBlock(sectors{w.lastValue, w.lastValue})
	})
}

func TestMarkThatOnlyTheDiskHasDoesNotOutliveWrite(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, _, _, _ *node) {
		marked := map[*node][]string{}
		for _, n := range w.nodes {
			w.loseBadBlock(n)
			marked[n] = slices.Clone(n.sums.disk)
		}
		w.mustWrite(badBlock, 1)
		w.restartAll((*world).kill, func() {
			for n, pages := range marked { // The sync that should have cleared the marks has failed.
				copy(n.sums.disk[firstSumPage:], pages[firstSumPage:])
				n.mayBeMarked |= 1 << badBlock
			}
		})
		want := w.writeBadBlock()
		w.restartAll((*world).cutPower, func() {})
		w.expectBlock(want)
	})
}

func TestLossOfPrimaryDoesNotSpreadWithSums(t *testing.T) {
	t.Run("live volume", func(t *testing.T) {
		inSummedWorld(t, 2, func(_ *testing.T, w *world, a, b, c *node) {
			want := w.writeBadBlock()
			w.loseBadBlock(a)
			b.running.summed.Distrust(drivers.Range{End: w.initialSize})
			c.running.summed.Distrust(drivers.Range{End: w.initialSize})
			w.pass(time.Minute)
			w.expectFindings("a repaired")
			w.expectBlock(want)
		})
	})
	t.Run("snapshot", func(t *testing.T) {
		inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, c *node) {
			w.writeBadBlock()
			w.kill(c)
			w.loseBadBlock(a)
			id := w.requestSnapshot()
			w.pass(time.Second)
			w.writeBadBlock()
			w.start(c)
			w.mustRecover()
			w.shutDown(b)
			w.pass(time.Second)
			if err := w.newBlockRequest(badBlock, 1).readSnapshot(w.ctx, id); err != nil {
				t.Error(err)
			}
			w.start(b)
		})
	})
}

// joinAfterVote holds the next read after its vote, while mirrors join and a function runs.
func (w *world) joinAfterVote(then func(), mirrors ...*node) {
	const firstCallAfterVote = 3
	calls := 0
	w.onCall = func(*node) {
		if calls++; calls == firstCallAfterVote {
			w.onCall = nil
			for _, n := range mirrors {
				w.start(n)
			}
			w.pass(5 * time.Second)
			then()
		}
	}
}

func TestMirrorThatJoinsAfterVoteSuppliesBlock(t *testing.T) {
	for name, isInterrupted := range map[string]bool{"connected": false, "interrupted": true} {
		t.Run(name, func(t *testing.T) {
			s := setup{minCopies: 1, hasSums: true, hasDamage: true}
			s.changeShape.UnitSize = blockSize // The mirrors join without comparing the bad block.
			inWorldWith(t, s, 8, func(_ *testing.T, w *world, a, b, c *node) {
				w.shutDown(b)
				w.shutDown(c)
				w.loseBadBlock(a)
				w.mustWrite(0, 1) // The page of sums is dirty, so the verdict waits for the disk.
				w.pass(time.Second)
				w.joinAfterVote(func() {
					if isInterrupted {
						b.running.conns[0].closeLocked()
						c.running.conns[0].closeLocked()
						w.pass(w.netDelay)
					}
				}, b, c)
				if isInterrupted {
					_, _ = w.readBadBlock() // checkFinding permits a loss only after the ejections.
					w.mustRecover()
				}
				w.expectBlock(sectors{1, 1})
			})
		})
	}
}

// loseSumsOfLostBlock stops a replica, and leaves it with zeros in a block that all have lost.
func (w *world) loseSumsOfLostBlock(victim *node) {
	w.t.Helper()
	for _, n := range w.nodes {
		w.loseBadBlock(n)
	}
	w.shutDown(victim)
	w.corrupt(victim, badSector, 0)
	w.corrupt(victim, badSector+1, 0)
	victim.sums = medium[string]{}
}

func TestMirrorWithNewSumsDoesNotReviveLostBlock(t *testing.T) {
	for name, delay := range map[string]time.Duration{"created at once": 0, "created after it has joined": 2 * time.Minute} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, 2, func(_ *testing.T, w *world, _, b, c *node) {
				w.loseSumsOfLostBlock(b)
				w.hasSums = delay == 0
				w.start(b)
				w.pass(time.Second)
				c.running.summed.Distrust(drivers.Range{End: w.initialSize}) // The primary calls a vote for c.
				w.pass(delay)
				w.upgradeNow()
				w.expectLostBlock()
				w.writeBadBlock()
			})
		})
	}
}

func TestPlausibleCopyAgainstMarksIsGuess(t *testing.T) {
	marked := checksum.Block{State: checksum.Damaged, Actual: 1, Expected: checksum.None}
	for name, sum := range map[string]checksum.Sum{"zeros": 0, "data": 2} {
		plausible := checksum.Block{State: checksum.Plausible, Actual: sum, Expected: checksum.None}
		if got := vote([]checksum.Block{marked, plausible, marked}, true); !got.isGuess {
			t.Errorf("%s: vote() = %+v, so nothing is reported", name, got)
		}
	}
}

func TestFailedSyncOfRepairEjectsMirror(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, _ *node) {
		w.flip(a)
		w.loseBadBlock(b)
		b.syncErrors = 1
		_, err := w.readBadBlock()
		if w.pass(time.Second); err != nil || w.counts["ejections"] != 1 {
			t.Errorf("the read returns %v, and %d mirrors were ejected", err, w.counts["ejections"])
		}
		w.mustScrub()
	})
}

func TestScrubOfIdleVolumeRepairsForgedMark(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, _, b, _ *node) {
		w.shutDown(b)
		const at = badBlock * checksum.SumSize
		b.sums.corrupt(firstSumPage, flipByte(flipByte(b.sums.disk[firstSumPage], at), at+1))
		w.start(b)
		w.pass(2 * time.Minute)
		w.mustScrub()
		if w.pass(time.Second); !b.hasCertainSum("", badBlock) {
			t.Error("the mirror's sum is uncertain")
		}
	})
}

func TestScrubDoesNotSpreadSoleCopyWithoutSum(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, _, _ *node) {
		w.flip(w.nodes...)
		a.running.summed.Distrust(drivers.Range{End: w.initialSize})
		if got := w.mustScrub(); len(got.Repaired) > 0 || len(got.Unrepaired) != 1 {
			t.Errorf("the scrub returns %+v", got)
		}
		w.expectLostBlock()
		w.writeBadBlock()
		w.pass(time.Minute)
	})
}

func TestLostMetadataDoesNotReviveLostBlock(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, _, _, _ *node) {
		for _, n := range w.nodes {
			w.loseBadBlock(n)
		}
		w.restartAll((*world).cutPower, func() {
			for _, n := range w.nodes {
				n.metadata = medium[[headerSize]byte]{}
			}
		})
		w.expectLostBlock()
		w.writeBadBlock()
	})
}

func TestLostStampsDoNotReviveOutdatedMark(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, _, _, _ *node) {
		outdated := map[*node]medium[string]{}
		for _, n := range w.nodes {
			w.loseBadBlock(n)
			outdated[n] = n.sums.image()
		}
		want := w.writeBadBlock()
		w.restartAll((*world).shutDown, func() {
			for n, sums := range outdated {
				n.sums = sums
				clear(n.metadata.cache[1:])
				clear(n.metadata.disk[1:])
			}
		})
		w.expectBlock(want)
	})
}

func TestMirrorThatJoinsAfterVoteReplacesGuess(t *testing.T) {
	inSummedWorld(t, 1, func(t *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		w.pass(time.Second)
		w.flip(a)
		a.running.summed.Distrust(drivers.Range{Start: badBlock * blockSize, End: (badBlock + 1) * blockSize})
		w.corrupt(a, badSector+sectorsPerBlock, flippedBit) // The search for this block delays the verdicts.
		w.joinAfterVote(func() {}, b, c)
		r := w.newBlockRequest(badBlock, 2)
		r.started = 1 // It neither reads from the cache nor skips holes.
		if err := r.read(w.ctx); err != nil || t.Failed() {
			t.Fatal(err)
		}
		w.expectBlock(sectors{1, 1})
	})
}

func TestLostBlockStaysLostAfterCrashAndFailover(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, a, b, c *node) {
		w.writeBadBlock()
		w.flip(w.nodes...)
		w.expectLostBlock()
		for _, n := range w.nodes {
			w.cutPower(n)
		}
		w.markDown(a)
		w.failOver(b)
		w.start(b)
		w.start(c)
		w.pass(10 * time.Second)
		w.expectLostBlock()
		w.writeBadBlock()
		a.isUp = true
		w.start(a)
		w.publish()
	})
}

func TestLostBlockEjectsNoMirrorWithFullPool(t *testing.T) {
	inSummedWorld(t, 3, func(t *testing.T, w *world, _, b, _ *node) {
		w.flip(w.nodes...)
		b.fullUntil = time.Now().Add(time.Second)
		w.expectLostBlock()
		if w.pass(time.Second); w.counts["ejections"] > 0 {
			t.Error("the mirror was ejected")
		}
		w.writeBadBlock()
	})
}

func TestPrimaryWithNewSumsDoesNotReviveLostBlock(t *testing.T) {
	for name, test := range map[string]struct {
		minCopies             int
		isSumKnown, isSettled bool
	}{
		"eligible replicas know the sum": {minCopies: 2, isSumKnown: true},
		"eligible replicas have marks":   {minCopies: 2},
		"former members know the sum":    {minCopies: 1, isSumKnown: true},
		"members know the sum":           {minCopies: 2, isSumKnown: true, isSettled: true},
		"members have marks":             {minCopies: 2, isSettled: true},
	} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, test.minCopies, func(_ *testing.T, w *world, a, _, _ *node) {
				w.writeBadBlock()
				for _, n := range w.nodes {
					if w.flip(n); !test.isSumKnown {
						w.loseBadBlock(n)
					}
				}
				if w.expectLostBlock(); test.isSettled {
					w.pass(time.Minute)
				}
				w.restartAll((*world).shutDown, func() { a.sums = medium[string]{} })
				w.expectLostBlock()
				w.writeBadBlock()
			})
		})
	}
}

func TestOutdatedMirrorBreaksTie(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, a, _, c *node) {
		want := w.writeBadBlock()
		w.kill(c)
		w.mustWrite(0, 1)
		w.restartAll((*world).kill, func() { w.flip(a) })
		w.expectBlock(want)
		w.expectFindings("a unverified")
	})
}

func TestTieIsRepeatedAfterWaitForSilentMirror(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, a, b, c *node) {
		w.shutDown(c)
		want := w.writeBadBlock()
		c.syncTime = 2 * time.Second
		w.start(c)
		for len(a.running.primary.Status()) < 2 || !a.running.primary.Status()[1].IsCatchingUp {
			w.pass(time.Millisecond)
		}
		c.syncTime, c.hangsUntil = 0, time.Now().Add(12*time.Second)
		for i, n := range []*node{a, b} {
			n.running.summed.Distrust(drivers.Range{End: w.initialSize})
			w.corrupt(n, badSector+i, flippedBit)
		}
		w.after(time.Second, func() { b.data.cache[badSector+1], b.data.disk[badSector+1] = want[1], want[1] })
		w.expectBlock(want)
	})
}

func TestMajorityAgainstMarkIsGuess(t *testing.T) {
	unmarked := checksum.Block{State: checksum.Unknown, Actual: 1, Expected: checksum.None}
	for state, want := range map[checksum.State]bool{checksum.Damaged: true, checksum.Unknown: false} {
		third := checksum.Block{State: state, Actual: 2, Expected: checksum.None}
		if got := vote([]checksum.Block{third, unmarked, unmarked}, true); got != (verdict{sum: 1, isGuess: want}) {
			t.Errorf("against a copy in state %d, vote() = %+v", state, got)
		}
	}
}

func TestBadSectorIsReadWhileReplicasGetSums(t *testing.T) {
	inWorldWith(t, setup{minCopies: 2, scrubPause: 5 * time.Second}, 8, func(_ *testing.T, w *world, a, b, c *node) {
		a.unreadable[badSector] = true
		soon := time.Now().Add(500 * time.Millisecond)
		a.stallsUntil[b.index], a.stallsUntil[c.index] = soon, soon
		w.upgrade(func() time.Duration { return 100 * time.Millisecond })
		w.expectBlock(sectors{1, 1})
	})
}

func TestNewSumsGetMarkForUnknownSum(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, _ *node) {
		w.restartAll((*world).shutDown, func() {
			w.flip(a) // Neither copy of its sum matches.
			a.sums.corrupt(firstSumPage, flipByte(a.sums.disk[firstSumPage], badBlock*checksum.SumSize+1))
			b.sums = medium[string]{}
		})
		if sum, _, _ := w.storedSums(b.sums.disk, badBlock); sum != checksum.None|checksum.Lost {
			t.Errorf("the mirror's disk has the sum %x, so a crash would make its copy plausible", sum)
		}
		w.expectBlock(sectors{1, 1})
	})
}

func TestWitnessesVoteSoonAfterRevert(t *testing.T) {
	inSummedWorld(t, 2, func(_ *testing.T, w *world, a, _, _ *node) {
		id := w.requestSnapshot()
		w.pass(time.Second)
		w.revert(id)
		w.pass(time.Second)
		want := w.writeBadBlock()
		w.restartAll((*world).kill, func() { w.flip(a) })
		w.expectBlock(want)
	})
}

func TestReadWaitsForNeededMirrorThatKeepsFailing(t *testing.T) {
	inSummedWorld(t, 3, func(_ *testing.T, w *world, a, b, c *node) {
		want := w.writeBadBlock()
		w.pass(time.Minute)
		w.flip(a, b)
		c.maxFrame = blockSize / 2 // It rejoins, but cannot send the block.
		w.after(10*time.Minute, func() { c.maxFrame = 0 })
		w.expectBlock(want)
	})
}
