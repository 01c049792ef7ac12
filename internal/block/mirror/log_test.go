package mirror

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

const loggedBlocks = 8

// inLoggedWorld runs a script while only the logs have some flushed writes, each to another region.
func inLoggedWorld(t *testing.T, script func(t *testing.T, w *world, a, b, c *node)) {
	t.Helper()
	s := setup{minCopies: 2, hasSums: true, hasLog: true}
	s.units = units{changeShape: changes.Shape{UnitSize: blockSize}, unitsPerBookmark: 1, logShape: writelog.Shape{SegmentSize: 16 * blockSize, LargeWrite: 2 * blockSize}}
	inWorldWith(t, s, 16*loggedBlocks, func(t *testing.T, w *world, a, b, c *node) {
		for i := range loggedBlocks {
			w.mustWrite(16*i, 1)
			if err := w.newBlockRequest(0, 1).flush(w.ctx); err != nil {
				t.Fatal(err)
			}
		}
		if logged := len(a.writeLog.durable().Sums); logged != loggedBlocks {
			t.Fatalf("the log has %d blocks", logged)
		}
		script(t, w, a, b, c)
	})
}

func TestPowerFailureOfAllLeavesNothingToRead(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, a, _, _ *node) {
		w.counts["bytes read"] = 0
		for range 2 {
			w.restartAll((*world).cutPower, func() {})
		}
		if read, sums := w.counts["bytes read"], a.running.replica.Checksums(); read > 0 || sums.Uncertain > 0 {
			t.Errorf("the replicas have read %d bytes of their stores, and the sums are %+v", read, sums)
		}
		for _, status := range w.mustRecover().Status() {
			if status.Compared > blockSize {
				t.Errorf("more than the last write was compared: %+v", status)
			}
		}
	})
}

func TestCleanStopEmptiesLog(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, a, _, _ *node) {
		want := a.durable()
		w.restartAll((*world).shutDown, func() {
			for _, n := range w.nodes {
				if n.writeLog = (logContents{}); !slices.Equal(n.data.disk, want) {
					t.Errorf("the store of %s is incomplete", n.id)
				}
			}
		})
		if w.losses != 0 {
			t.Error("an empty log was missed")
		}
	})
}

// flipRecord damages a byte at a distance from the data of a record.
func flipRecord(record int, at int64) func(*logContents) {
	return func(l *logContents) {
		at := at + l.durable().sectors[16*record*sectorsPerBlock].offset
		l.corrupt(int(at/logSectorSize), flipByte(l.disk[at/logSectorSize], int(at%logSectorSize)))
	}
}

func TestDamagedLogOfPrimaryLosesNoWrite(t *testing.T) {
	for name, damage := range map[string]func(*logContents){
		"an early header": flipRecord(2, -1),
		"early data":      flipRecord(2, 1),
		"the last header": flipRecord(loggedBlocks-1, -1),
		"the last data":   flipRecord(loggedBlocks-1, 1),
		"the whole file":  func(l *logContents) { *l = logContents{} },
	} {
		t.Run(name, func(t *testing.T) {
			inLoggedWorld(t, func(t *testing.T, w *world, a, _, _ *node) { w.expectNoLossFromLog(t, a, damage) })
		})
	}
}

// The sectors are those of the superblock, the records, and the space after them.
func TestAnySectorOfOneLogMayBeDamaged(t *testing.T) {
	for sector := range (loggedBlocks + 3) * blockSize / logSectorSize {
		t.Run(strconv.Itoa(sector), func(t *testing.T) {
			inLoggedWorld(t, func(t *testing.T, w *world, _, _, _ *node) {
				w.expectNoLossFromLog(t, w.nodes[sector%mirroredNodes], func(l *logContents) {
					half := len(l.disk) / 2
					start := int(l.durable().sectors[0].offset/logSectorSize) / half * half
					l.corrupt(start+sector, strings.Repeat("x", logSectorSize))
				})
			})
		})
	}
}

// expectNoLossFromLog damages a node's log while all nodes are without power.
func (w *world) expectNoLossFromLog(t *testing.T, damaged *node, damage func(*logContents)) {
	want := damaged.durable()
	w.hasDamage, w.restored = true, damaged
	w.restartAll((*world).cutPower, func() { damage(&damaged.writeLog) })
	w.pass(2 * time.Minute)
	for _, n := range w.nodes {
		if !slices.Equal(n.durable(), want) {
			t.Errorf("%s has lost a flushed write", n.id)
		}
	}
}

func TestRecordThatAllHaveDamagedIsNotServed(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, _, _, _ *node) {
		w.hasDamage, w.isExcused[16] = true, true
		w.restartAll((*world).cutPower, func() {
			for _, n := range w.nodes {
				flipRecord(1, 1)(&n.writeLog)
			}
		})
		if err := w.newBlockRequest(16, 1).read(w.ctx); !errors.Is(err, cairn.ErrCorrupt) {
			t.Errorf("read = %v", err)
		}
		w.mustWrite(16, 1)
	})
}

func TestLossOfAllLogsWaitsForOperator(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, _, b, _ *node) {
		w.hasDamage = true
		for i := range loggedBlocks {
			w.isExcused[16*i] = true
		}
		for restart := range 2 {
			for _, n := range w.nodes {
				if w.cutPower(n); restart == 0 {
					n.writeLog = logContents{}
				}
				w.start(n)
			}
			if w.pass(time.Minute); w.active.running.primary != nil {
				t.Fatal("a replica serves old data")
			}
		}
		w.shutDown(b)
		(&process{world: w, node: b, ctx: w.ctx}).replayOffline(true)
		w.start(b)
	})
}

func TestDurableWriteNeedsOneRoundTripAndOneSync(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, a, b, _ *node) {
		w.counts["syncs"] = 0
		b.stallsUntil[a.index] = time.Now().Add(time.Second / 2) // No acknowledgement arrives.
		primary, data := a.running.primary, a.cached().block(0).encode(make([]byte, blockSize))
		w.tasks.Go(func() { _ = primary.WriteDurably(w.ctx, data, 0) })
		if w.pass(time.Second / 4); w.counts["syncs"] != mirroredNodes {
			t.Errorf("the replicas have synced %d times", w.counts["syncs"])
		}
	})
}

func TestMirrorThatWaitsForItsLogStaysMember(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, _, b, _ *node) {
		ejections, start := w.counts["ejections"], time.Now()
		w.after(3*time.Second, b.running.replica.summing.lock()) // Its checkpoint is slow.
		for i := range 48 {
			w.mustWrite(i, 1)
		}
		if took := time.Since(start); took < 3*time.Second || w.counts["ejections"] != ejections {
			t.Errorf("the writes took %s, with %d ejections", took, w.counts["ejections"]-ejections)
		}
	})
}

func TestFlushMayWaitBehindCheckpointOfMirror(t *testing.T) {
	for name, c := range map[string]struct {
		hasCheckpoint bool
		ejections     int
	}{"a checkpoint": {true, 0}, "a slow disk": {false, 1}} {
		t.Run(name, func(t *testing.T) {
			inLoggedWorld(t, func(t *testing.T, w *world, _, b, _ *node) {
				before, mirror := w.counts["ejections"], b.running.replica
				if b.syncTime = 2 * time.Second; c.hasCheckpoint {
					w.tasks.Go(func() { _ = mirror.checkpoint(w.ctx) })
				}
				w.pass(time.Second / 10)
				w.mustWrite(0, 1)
				err := w.newBlockRequest(0, 1).flush(w.ctx)
				if b.syncTime = 0; err != nil || w.counts["ejections"]-before != c.ejections {
					t.Errorf("flush = %v, with %d ejections", err, w.counts["ejections"]-before)
				}
			})
		})
	}
}

// logWithBadSector fails each read of one offset.
type logWithBadSector struct {
	simLog
	bad int64
}

func (l logWithBadSector) Read(ctx context.Context, p []byte, offset int64) error {
	if offset <= l.bad && l.bad < offset+int64(len(p)) {
		return syscall.EIO
	}
	return l.simLog.Read(ctx, p, offset)
}

func TestForcedReplaySkipsBadSector(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, _, b, _ *node) {
		const last = 16 * (loggedBlocks - 1)
		want := b.durable().block(last)
		w.hasDamage, w.restored = true, b
		w.cutPower(b)
		p := &process{world: w, node: b, ctx: w.ctx}
		log := logWithBadSector{simLog{p}, b.writeLog.durable().sectors[16*sectorsPerBlock].offset}
		for _, force := range []bool{false, true} {
			w.mu.Unlock()
			_, err := replayClosed(w.ctx, simFile{p}, log, writelog.Config{Store: simStore{p}, Shape: p.logShape}, ReplayOptions{Force: force})
			if w.mu.Lock(); (err == nil) != force || slices.Equal(sectors(b.data.disk).block(last), want) != force {
				t.Errorf("with force %t, the replay returns %v, and the store has %v", force, err, b.data.disk)
			}
		}
		w.start(b)
	})
}

func TestReplayedMirrorSuppliesLastFlush(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, a, b, c *node) {
		want := a.durable()
		w.hasDamage, w.restored = true, a
		for _, n := range w.nodes {
			w.cutPower(n)
		}
		flipRecord(loggedBlocks-1, 1)(&a.writeLog)
		if (&process{world: w, node: b, ctx: w.ctx}).replayOffline(false); !slices.Equal(b.data.disk, want) {
			t.Error("the replayed store is incomplete")
		}
		c.isUp = false
		w.start(a)
		w.start(b)
		if w.pass(2 * time.Minute); !slices.Equal(a.durable(), want) {
			t.Error("a flushed write is lost")
		}
		c.isUp = true
		w.start(c)
		w.publish()
	})
}

func TestForcedReplayOmitsDamagedRecord(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, _, b, _ *node) {
		w.expectNoLossFromLog(t, b, func(l *logContents) {
			flipRecord(1, 1)(l)
			(&process{world: w, node: b, ctx: w.ctx}).replayOffline(true)
			if blocks := w.counts["replayed bytes"] / blockSize; blocks != loggedBlocks-1 || slices.Max(sectors(b.data.disk).block(16)) != 1 {
				t.Errorf("the replay has written %d blocks, and the store has %v", blocks, sectors(b.data.disk).block(16))
			}
		})
	})
}

func TestForcedReplayListsWhatItLoses(t *testing.T) {
	const last = loggedBlocks - 1
	for name, c := range map[string]struct {
		damage     []func(*logContents)
		records    []int64
		hasUnknown bool
	}{
		"no damage":            {},
		"data":                 {[]func(*logContents){flipRecord(4, 1), flipRecord(1, 1)}, []int64{1, 4}, false},
		"data, and last flush": {[]func(*logContents){flipRecord(1, 1), flipRecord(last, 1)}, []int64{1, last}, false},
		"data and a header":    {[]func(*logContents){flipRecord(4, 1), flipRecord(1, -1)}, []int64{4}, true},
	} {
		t.Run(name, func(t *testing.T) {
			inLoggedWorld(t, func(t *testing.T, w *world, _, b, _ *node) {
				flushed := b.durable()
				w.expectNoLossFromLog(t, b, func(l *logContents) {
					for _, damage := range c.damage {
						damage(l)
					}
					var want block.Ranges
					for _, record := range c.records {
						want = append(want, drivers.Range{Start: 16 * record * blockSize, End: (16*record + 1) * blockSize})
					}
					loss := (&process{world: w, node: b, ctx: w.ctx}).replayOffline(true)
					if !slices.Equal(loss.Blocks, want) || loss.HasUnknown != c.hasUnknown {
						t.Errorf("the loss is %+v, want %v and %t", loss, want, c.hasUnknown)
					}
					for i, value := range b.data.disk {
						if isListed := want.Contains(int64(i) * sectorSize); !c.hasUnknown && (value != flushed[i]) != isListed {
							t.Errorf("sector %d has %d, after a flush of %d", i, value, flushed[i])
						}
					}
				})
			})
		})
	}
}

func TestPowerFailureAfterTrimLeavesNothingToRead(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, _, _, _ *node) {
		if err := errors.Join(w.newBlockRequest(0, 16*loggedBlocks).write(w.ctx, true), w.newBlockRequest(0, 1).flush(w.ctx)); err != nil {
			t.Fatal(err)
		}
		w.counts["bytes read"] = 0
		if w.restartAll((*world).cutPower, func() {}); w.counts["bytes read"] > 0 {
			t.Errorf("the replicas have read %d bytes of their stores", w.counts["bytes read"])
		}
	})
}

// logWithOneUpdate stops a replay after it has written both copies of the superblock once.
type logWithOneUpdate struct {
	simLog
	writes int
}

func (l *logWithOneUpdate) Write(ctx context.Context, p []byte, offset int64) error {
	if l.writes++; l.writes > 2 {
		return syscall.EIO
	}
	return l.simLog.Write(ctx, p, offset)
}

// TestInterruptedReplayAfterFailedSyncRetainsFlushedWrite leaves a record in the cache of which the
// disk has only the header. The replay must not vouch for it, because it would hide the flushed write.
func TestInterruptedReplayAfterFailedSyncRetainsFlushedWrite(t *testing.T) {
	inLoggedWorld(t, func(t *testing.T, w *world, _, b, _ *node) {
		flushed := b.durable()
		w.mustWrite(0, 1)
		w.pass(10 * time.Millisecond)
		w.kill(b)
		dirty := 0
		b.writeLog.writeBack(func() bool { dirty++; return dirty == 1 })
		if dirty < 2 {
			t.Fatalf("the write has left %d dirty sectors in the log", dirty)
		}
		p := &process{world: w, node: b, ctx: w.ctx}
		w.mu.Unlock()
		_, err := replayClosed(w.ctx, simFile{p}, &logWithOneUpdate{simLog: simLog{p}}, writelog.Config{Store: simStore{p}, Shape: p.logShape}, ReplayOptions{})
		w.mu.Lock()
		if got := b.durable(); !errors.Is(err, syscall.EIO) || !slices.Equal(got, flushed) {
			t.Errorf("the replay returns %v, and a power failure would leave %v instead of %v", err, got.block(0), flushed.block(0))
		}
		w.cutPower(b)
		w.start(b)
	})
}
