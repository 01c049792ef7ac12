package mirror

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

func TestSnapshotWithoutCertainSumsIsVerifiedByVote(t *testing.T) {
	for name, hasSums := range map[string]bool{"older than the sums": false, "while they are computed": true} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, setup{minCopies: 2, hasDamage: true, scrubPause: 5 * time.Second}, 8, func(t *testing.T, w *world, a, _, _ *node) {
				want, p := w.writeBadBlock(), a.running.primary
				if hasSums {
					w.upgrade(func() time.Duration { return 0 })
					w.pass(time.Second)
				}
				id := w.requestSnapshot()
				w.pass(time.Second)
				w.upgrade(func() time.Duration { return 0 })
				w.pass(time.Second)
				w.mu.Unlock()
				if err := p.CheckRevert(w.ctx, id); err != nil {
					t.Errorf("without damage, CheckRevert() = %v", err)
				}
				w.mu.Lock()
				w.corruptSnapshot(a, id, badSector, 0)
				w.corruptSnapshot(a, id, badSector+1, 0)
				w.mu.Unlock()
				defer w.mu.Lock()

				snapshot, err := p.OpenSnapshot(w.ctx, id)
				if err != nil {
					t.Fatal(err)
				}
				defer snapshot.Close()
				r, data := drivers.Range{Start: badBlock * blockSize, End: (badBlock + 1) * blockSize}, make([]byte, blockSize)
				if hasNoData(w.ctx, snapshot, r) {
					t.Error("the block counts as a hole")
				}
				if err := snapshot.Read(w.ctx, data, r.Start); err != nil || !slices.Equal(decodeSectors(data), want) {
					t.Errorf("the block reads as %v, %v, want %v", decodeSectors(data), err, want)
				}
				if err := p.CheckRevert(w.ctx, id); err == nil || !strings.Contains(err.Error(), "bytes 12288-16383") {
					t.Errorf("CheckRevert() = %v, want an error with the range", err)
				}
			})
		})
	}
}

// replaceByLiveVolume makes a node's snapshot return the live sums, and optionally their label and data.
func (w *world) replaceByLiveVolume(n *node, id cairn.SnapshotID, withLabel, withData bool) {
	sums := slices.Clone(n.sums.cache)
	if !withLabel {
		copy(sums[:firstSumPage], n.sumSnapshots[id].sumPages)
	}
	n.sumSnapshots[id] = sumSnapshot{sumPages: sums}
	for sector := badSector; withData && sector < badSector+sectorsPerBlock; sector++ {
		w.corruptSnapshot(n, id, sector, n.data.cache[sector])
	}
}

func TestSnapshotThatReadsAsLaterVersion(t *testing.T) {
	for name, test := range map[string]struct {
		node                           int
		withLabel, withData, isTrimmed bool
		rejection                      string
	}{
		"sums":                      {rejection: "bytes 12288-16383"},
		"sums and label":            {withLabel: true, rejection: "promote"},
		"sums and data":             {withData: true, rejection: "bytes 12288-16383"},
		"sums and holes":            {withData: true, isTrimmed: true, rejection: "promote"},
		"sums, label and data":      {withLabel: true, withData: true, rejection: "promote"},
		"sums, label and holes":     {withLabel: true, withData: true, isTrimmed: true, rejection: "promote"},
		"sums and label of mirror":  {node: 1, withLabel: true},
		"sums and data of a mirror": {node: 1, withData: true},
	} {
		t.Run(name, func(t *testing.T) {
			inSummedWorld(t, 2, func(t *testing.T, w *world, a, _, _ *node) {
				id, p := w.requestSnapshot(), a.running.primary
				w.pass(time.Second)
				if err := w.newBlockRequest(badBlock, 1).write(w.ctx, test.isTrimmed); err != nil {
					t.Fatal(err)
				}
				w.pass(time.Minute)
				w.replaceByLiveVolume(w.nodes[test.node], id, test.withLabel, test.withData)
				if r := w.newBlockRequest(badBlock, 1); test.withLabel {
					r.started = 0 // It skips holes.
					if err := r.readSnapshot(w.ctx, id); err != nil {
						t.Error(err)
					}
				}
				victim := []cairn.ReplicaID{"", "b"}[test.node]
				if got := w.mustScrubSnapshot(SnapshotScrub{ID: id}); len(got.Damaged) != 1 || got.Damaged[victim] == nil {
					t.Errorf("the scrub returns %+v", got)
				}
				w.mu.Unlock()
				defer w.mu.Lock()
				if err := p.CheckRevert(w.ctx, id); (err == nil) != (test.rejection == "") || !strings.Contains(fmt.Sprint(err), test.rejection) {
					t.Errorf("CheckRevert() = %v, want %q", err, test.rejection)
				}
			})
		})
	}
}

func TestGuessInSnapshotDoesNotStayInLiveVolume(t *testing.T) {
	inSummedWorld(t, 1, func(_ *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		a.running.summed.Distrust(drivers.Range{End: w.initialSize})
		want := w.writeBadBlock()
		id := w.requestSnapshot()
		w.pass(time.Second)
		w.corruptSnapshot(a, id, badSector, flippedBit)
		for _, n := range []*node{b, c} { // They are compared by stamps.
			n.metadata = medium[[headerSize]byte]{}
			w.start(n)
		}
		w.mustRecover()
		w.expectBlock(want)
	})
}

func TestGuessInSnapshotIsComparedAgainByNextStream(t *testing.T) {
	s := setup{minCopies: 1, hasSums: true, hasDamage: true}
	inWorldWith(t, s, 8, func(t *testing.T, w *world, a, b, c *node) {
		w.shutDown(b)
		w.shutDown(c)
		a.running.summed.Distrust(drivers.Range{End: w.initialSize})
		want := w.writeBadBlock()
		id := w.requestSnapshot()
		w.pass(time.Second)
		w.corruptSnapshot(a, id, badSector, flippedBit)
		w.netDelay = 10 * time.Millisecond
		for w.start(b); b.snapshots[id] == nil && w.ctx.Err() == nil; {
			w.pass(time.Millisecond)
		}
		if b.data.cache[badSector] == want[0] {
			t.Fatal("the mirror has not received the guess")
		}
		b.running.conns[len(b.running.conns)-1].closeLocked()
		w.pass(time.Minute)
		if got := b.data.cache[badSector]; got != want[0] {
			t.Errorf("the mirror has retained the guess %v, want %v", got, want[0])
		}
		w.start(c)
	})
}

func TestOnlyHolesThatVotersShareAreSkipped(t *testing.T) {
	for name, open := range map[string]func(*world, *node) block.Reader{
		"new sums": func(w *world, a *node) block.Reader {
			w.restartAll((*world).shutDown, func() { a.sums = medium[string]{} })
			return a.running.primary
		},
		"mislabeled snapshot": func(w *world, a *node) block.Reader {
			id, p := w.requestSnapshot(), a.running.primary
			w.pass(time.Second)
			w.mustWrite(0, 1)
			w.pass(time.Minute)
			w.replaceByLiveVolume(a, id, true, false)
			w.mu.Unlock()
			defer w.mu.Lock()
			snapshot, err := p.OpenSnapshot(w.ctx, id)
			if err != nil {
				w.t.Fatal(err)
			}
			return snapshot
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := setup{minCopies: 2, hasSums: true, hasDamage: true, scrubPause: 10 * time.Second}
			inWorldWith(t, s, 8, func(t *testing.T, w *world, a, _, _ *node) {
				if err := w.newBlockRequest(badBlock+1, 4).write(w.ctx, true); err != nil {
					t.Fatal(err)
				}
				w.pass(time.Minute)
				w.corrupt(a, badSector, 0)
				w.corrupt(a, badSector+1, 0)
				from, want := open(w, a), []drivers.Range{{End: (badBlock + 1) * blockSize}}
				w.mu.Unlock()
				got, err := from.Extents(w.ctx, drivers.Range{End: w.initialSize})
				if w.mu.Lock(); err != nil || !slices.Equal(got, want) {
					t.Errorf("Extents() = %v, %v, want %v", got, err, want)
				}
				w.expectBlock(sectors{1, 1})
			})
		})
	}
}

func TestSnapshotWithoutSumsOrVotersIsReported(t *testing.T) {
	inWorldWith(t, setup{minCopies: 1, hasDamage: true}, 8, func(t *testing.T, w *world, _, b, c *node) {
		w.writeBadBlock()
		id := w.requestSnapshot()
		w.pass(time.Second)
		w.upgrade(func() time.Duration { return 0 })
		for _, leaving := range []*node{b, c} {
			w.pass(time.Minute)
			w.shutDown(leaving)
			w.pass(5 * time.Second)
			if err := w.newBlockRequest(badBlock, 1).readSnapshot(w.ctx, id); err != nil {
				t.Fatal(err)
			}
			isReported := slices.ContainsFunc(w.findings, func(f Finding) bool { return f.Outcome == Unverified })
			if isReported != (leaving == c) {
				t.Errorf("after %s has left, the findings are %+v", leaving.id, w.findings)
			}
		}
		w.start(b)
		w.start(c)
	})
}

func TestRevertIsRejectedAfterTie(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, b, c *node) {
		id, p := w.requestSnapshot(), a.running.primary
		w.pass(time.Second)
		w.writeBadBlock()
		w.shutDown(c)
		w.pass(time.Minute)
		w.replaceByLiveVolume(b, id, false, true)
		check := func() error {
			w.mu.Unlock()
			defer w.mu.Lock()
			return p.CheckRevert(w.ctx, id)
		}
		if err := check(); !strings.Contains(fmt.Sprint(err), "no copy has a majority") {
			t.Errorf("with one mirror, CheckRevert() = %v", err)
		}
		w.start(c)
		w.mustRecover()
		if err := check(); err != nil {
			t.Errorf("with both mirrors, CheckRevert() = %v", err)
		}
	})
}

func TestRevertDoesNotReviveBlockThatMirrorsHaveLost(t *testing.T) {
	inSummedWorld(t, 2, func(t *testing.T, w *world, a, _, _ *node) {
		w.writeBadBlock()
		id, p := w.requestSnapshot(), a.running.primary
		w.pass(time.Second)
		w.writeBadBlock()
		for _, n := range w.nodes {
			w.corruptSnapshot(n, id, badSector, flippedBit)
		}
		delete(a.sumSnapshots, id)
		w.mu.Unlock()
		defer w.mu.Lock()
		if err := p.CheckRevert(w.ctx, id); !strings.Contains(fmt.Sprint(err), "promote another replica") {
			t.Errorf("CheckRevert() = %v", err)
		}
	})
}
