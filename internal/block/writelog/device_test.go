package writelog

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestSyncs(t *testing.T) {
	const mib = 1 << 20 / blockSize
	for name, c := range map[string]struct {
		work       func(*fixture)
		log, store int
	}{
		"nothing": {func(*fixture) {}, 0, 0},
		"scattered small writes": {func(f *fixture) {
			for i := range 16 {
				f.must(f.put(1, i*mib, 1))
			}
		}, 1, 0},
		"more small writes than may be unsynced": {func(f *fixture) {
			f.capacity = FileSize
			for i := range 600 {
				f.must(f.put(1, i, 1))
			}
		}, 2, 0},
		"a stream of large writes": {func(f *fixture) {
			for i := range 15 {
				f.must(f.put(1, i*mib, mib))
			}
		}, 4, 1},
		"a redundant trim": {func(f *fixture) {
			end, err := f.BeginZero(t.Context(), span(0, 1<<20), true, true)
			end()
			f.must(err)
		}, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, Shape{}, 16*mib)
			c.work(f)
			if f.flush(); f.log.syncs != c.log || f.store.syncs != c.store {
				t.Errorf("with a flush, the log has %d syncs and the store %d, want %d and %d", f.log.syncs, f.store.syncs, c.log, c.store)
			}
		})
	}
}

// The log is full, and the pool has no space for its blocks.
func TestStuckLogAllowsReadsOverwritesAndTrims(t *testing.T) {
	f := newFixture(t, smallShape(), 18)
	for i := range 18 {
		f.must(f.put(1, i, 1))
	}
	f.store.writeErr = syscall.ENOSPC
	if err := f.Checkpoint(t.Context(), noSave); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("Checkpoint = %v", err)
	}
	f.store.writeErr = nil
	f.expect(1, 1, 1)
	for i := range 17 {
		f.must(f.put(2, i+1, 1))
	}
	f.must(f.Zero(t.Context(), span(blockSize, blockSize), true))
	f.flush()
	f.afterPowerFailure(never, never).expect(1, 0, 2)
	if f.checkpoint(); !f.restart().recovery.IsComplete {
		t.Error("the log stays incomplete after a checkpoint")
	}
}

func TestFullPoolTrimsLoggedBlock(t *testing.T) {
	f := newFixture(t, Shape{}, testBlocks)
	f.must(f.put(1, 0, 2))
	f.log.isFull = true
	_ = f.Checkpoint(t.Context(), func() error { return syscall.ENOSPC })
	f.must(f.Zero(t.Context(), span(0, blockSize), true))
	f.expect(0, 1)
}

func TestTrimsLeaveNoOtherDataInDoubt(t *testing.T) {
	f := newFixture(t, smallShape(), testBlocks)
	for i := range int64(4) {
		f.must(f.Zero(t.Context(), span(2*i*blockSize, blockSize), true))
	}
	if doubts := f.restart().recovery.Doubts; doubts.Total() != 4*blockSize {
		t.Errorf("the doubts are %v", doubts)
	}
}

func TestFailedSyncRetiresNothing(t *testing.T) {
	f := newFixture(t, smallShape(), testBlocks)
	f.must(f.put(1, 0, 1))
	f.store.syncErr = syscall.EIO
	first := f.Checkpoint(t.Context(), noSave)
	f.store.syncErr = nil
	if errs := []error{first, f.Checkpoint(t.Context(), noSave), f.Flush(t.Context())}; slices.Contains(errs, nil) || f.failures == 0 {
		t.Errorf("after a failed sync, calls return %v, and the owner has heard of %d failures", errs, f.failures)
	}
	f.must(f.store.DropCache())
	_, err := f.Reload(t.Context())
	f.must(err)
	f.checkpoint()
	f.afterPowerFailure(never, never).expect(1)
}

func TestFailedChangeDoesNotAppearWithRetirement(t *testing.T) {
	f := newFixture(t, smallShape(), testBlocks)
	f.must(f.put(1, 0, 1))
	_ = f.Checkpoint(t.Context(), func() error {
		f.store.writeErr = syscall.EIO
		_ = f.put(2, 0, testBlocks)
		f.store.writeErr = nil
		f.expect(1)
		return nil
	})
	f.checkpoint()
	f.expect(1)
}

func TestReadSurvivesReuseOfItsRecord(t *testing.T) {
	f := newFixture(t, smallShape(), testBlocks)
	f.must(f.put(1, 0, 1))
	f.log.beforeRead = func() {
		for range 2 {
			f.checkpoint()
			f.must(f.put(2, 1, 1))
		}
	}
	f.expect(1)
}

func TestCheckpointWaitsForEndOfChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, smallShape(), testBlocks)
		end, err := f.BeginWrite(t.Context(), make([]byte, blockSize), 0)
		f.must(err)
		start := time.Now()
		time.AfterFunc(time.Second, end)
		f.must(f.Checkpoint(t.Context(), func() error {
			if time.Since(start) == 0 {
				t.Error("the owner saves its state before the change has ended")
			}
			return nil
		}))
	})
}

func TestSlowCheckpoints(t *testing.T) {
	for name, c := range map[string]struct {
		perBlock, longestWait time.Duration
		isComplete            bool
	}{
		"hosts slow down":      {4 * time.Millisecond, 500 * time.Millisecond, true},
		"hosts bypass the log": {time.Hour, bypassTimeouts * time.Second, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, Shape{SegmentSize: 4 << 20}, 4096)
				filled, stopped := make(chan struct{}, 1<<16), make(chan struct{})
				f.cfg.Filled = func() { filled <- struct{}{} }
				go func() {
					defer close(stopped)
					for range filled {
						_ = f.Advance(t.Context(), func() error { time.Sleep(time.Duration(f.sealed.size/blockSize) * c.perBlock); return nil })
					}
				}()
				for i := range 4096 {
					start := time.Now()
					f.must(f.put(1, i, 1))
					if wait := time.Since(start); wait > c.longestWait && (i > 2048 || !c.isComplete) { // The first segments teach it.
						t.Errorf("write %d waits for %s", i, wait)
					}
				}
				close(filled)
				<-stopped
				if isComplete := f.restart().recovery.IsComplete; isComplete != c.isComplete {
					t.Errorf("the log is complete: %t", isComplete)
				}
			})
		})
	}
}

func TestBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 4 << 20
		budget := NewBudget(size * poolFraction)
		var logs []*fixture
		for range 8 {
			f := newFixture(t, Shape{SegmentSize: size / 2}, testBlocks)
			f.cfg.Budget, logs = budget, append(logs, f)
		}
		used := func() (total int64) {
			for _, f := range logs {
				total += f.allocated[0] + f.allocated[1]
			}
			return total
		}
		for i := range 8 * 1024 {
			logs[i%8].must(errors.Join(logs[i%8].Advance(t.Context(), noSave), logs[i%8].put(1, 0, 1)))
		}
		if used() > size || budget.Deferred() != 8*blockSize {
			t.Errorf("busy logs use %d bytes, and defer %d", used(), budget.Deferred())
		}
		time.Sleep(idleTime)
		for _, f := range logs {
			f.checkpoint()
		}
		if used() > 0 || budget.Deferred() != 0 {
			t.Errorf("idle logs use %d bytes, and defer %d", used(), budget.Deferred())
		}
	})
}

func TestShortenedLogDrainsAlthoughHostIsFaster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, Shape{}, 4096)
		var isDone atomic.Bool
		var host sync.WaitGroup
		for i := range 400 {
			f.must(f.put(1, i, 1))
		}
		end := f.Shorten()
		host.Go(func() {
			for i := 0; !isDone.Load(); i++ {
				time.Sleep(time.Millisecond)
				f.must(f.put(2, i%4096, 1))
			}
		})
		for range 3 {
			f.must(f.Checkpoint(t.Context(), func() error {
				time.Sleep(time.Duration(f.sealed.size/blockSize) * 2 * time.Millisecond)
				return nil
			}))
		}
		if blocks := f.Status().Blocks; blocks > 128 {
			t.Errorf("the log still has %d blocks", blocks)
		}
		isDone.Store(true)
		end()
		host.Wait()
	})
}
