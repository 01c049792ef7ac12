package mirror

import (
	"context"
	"sync"
	"testing"
	"time"
)

const (
	loadBlocks = 64
	loadDepth  = 4
	slowLink   = 4 << 20
)

// load is a host that writes zeros as fast as it can, which leaves the history unchanged.
type load struct {
	writes  int
	longest time.Duration
	stop    func()
}

func (w *world) startLoad() *load {
	w.mustZero(loadBlocks)
	ctx, cancel := context.WithCancel(w.ctx)
	var hosts sync.WaitGroup
	l, primary := &load{}, w.active.running.primary
	l.stop = func() {
		cancel()
		w.mu.Unlock()
		hosts.Wait()
		w.mu.Lock()
	}
	zeros := make([]byte, loadBlocks/loadDepth*blockSize)
	for i := range loadDepth {
		hosts.Go(func() {
			for start := time.Now(); primary.Write(ctx, zeros, int64(i*len(zeros))) == nil; start = time.Now() {
				w.mu.Lock()
				l.writes, l.longest = l.writes+1, max(l.longest, time.Since(start))
				w.mu.Unlock()
				sleep(ctx, 8*time.Millisecond)
			}
		})
	}
	return l
}

func TestSlowerMirrorCatchesUpUnderLoad(t *testing.T) {
	inWorld(t, 2, loadBlocks, func(t *testing.T, w *world, _, b, _ *node) {
		w.kill(b)
		host := w.startLoad()
		defer host.stop()
		w.pass(100 * time.Millisecond)
		b.bandwidth, b.syncTime = slowLink, 3*time.Second // Hosts have time to get ahead.
		w.start(b)
		w.after(2*time.Second, func() { b.syncTime = 0 })
		clear(w.counts)
		if w.pass(12 * time.Second); !b.isMember || w.counts["ejections"] > 0 || host.longest > 3*time.Second {
			t.Errorf("the mirror is a member: %t; a host has waited for %s; the events are %v", b.isMember, host.longest, w.counts)
		}
	})
}

func TestMirrorThatHangsWhileItCatchesUpReleasesHosts(t *testing.T) {
	inWorld(t, 2, loadBlocks, func(t *testing.T, w *world, a, b, _ *node) {
		w.kill(b)
		host := w.startLoad()
		defer host.stop()
		b.syncTime = 5 * time.Second
		w.start(b)
		w.pass(1500 * time.Millisecond)
		if !statusOf(a.running.primary, b).IsCatchingUp {
			t.Fatal("the mirror is not catching up")
		}
		b.hangsUntil, b.syncTime = time.Now().Add(time.Minute), 0
		w.pass((2 + maxLoadTimeouts) * time.Second)
		before := host.writes
		if w.pass(100 * time.Millisecond); host.writes == before || host.longest < time.Second {
			t.Errorf("the host has made %d writes after a wait of %s", host.writes-before, host.longest)
		}
	})
}

func TestLoadEjectsNoMirror(t *testing.T) {
	for name, c := range map[string]struct {
		load            time.Duration
		primary, mirror time.Duration // how long a sync takes
		isEjected       bool
	}{
		"much to flush":             {1500 * time.Millisecond, 0, 3 * time.Second, false},
		"all disks are busy":        {0, 4 * time.Second, 7 * time.Second, false},
		"slow without load":         {0, 0, 3 * time.Second, true},
		"slower than load explains": {1500 * time.Millisecond, 0, 9 * time.Second, true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 2, loadBlocks, func(t *testing.T, w *world, a, b, _ *node) {
				host := w.startLoad()
				w.pass(c.load)
				host.stop()
				a.syncTime, b.syncTime = c.primary, c.mirror
				if err := w.newBlockRequest(0, 0).flush(w.ctx); err != nil || b.isMember == c.isEjected {
					t.Errorf("the flush returns %v; the mirror is a member: %t", err, b.isMember)
				}
				a.syncTime, b.syncTime = 0, 0
			})
		})
	}
}

func TestLoadOfOtherVolumesEjectsNoMirror(t *testing.T) {
	inWorld(t, 2, 8, func(t *testing.T, w *world, _, b, _ *node) {
		const others = 4 * bytesPerTimeout
		pool := b.running.replica.cfg.Unsynced
		pool.Add(others)
		if err := w.newBlockRequest(0, 1).write(w.ctx, false); err != nil || pool.Load() != others+blockSize {
			t.Errorf("the write returns %v; the pool has %d bytes to sync", err, pool.Load())
		}
		b.syncTime = 3 * time.Second
		if err := w.newBlockRequest(0, 0).flush(w.ctx); err != nil || !b.isMember || pool.Load() != others {
			t.Errorf("the flush returns %v; the mirror is a member: %t; the pool has %d bytes to sync", err, b.isMember, pool.Load())
		}
		b.syncTime = 0
	})
}

func TestHostsWaitForMirrorThatFallsBehindTheSnapshots(t *testing.T) {
	inWorld(t, 2, loadBlocks, func(t *testing.T, w *world, _, b, _ *node) {
		w.kill(b)
		w.mustWrite(0, loadBlocks)
		w.requestSnapshot()
		w.pass(100 * time.Millisecond)
		host := w.startLoad()
		defer host.stop()
		w.pass(100 * time.Millisecond)
		b.bandwidth = 64 << 10 // The first snapshot takes four seconds.
		w.start(b)
		w.pass(500 * time.Millisecond)
		w.requestSnapshot()
		if w.pass(time.Second); host.longest > 100*time.Millisecond {
			t.Errorf("after one snapshot, a host has waited for %s", host.longest)
		}
		w.requestSnapshot()
		if w.pass(2 * time.Second); host.longest < 500*time.Millisecond {
			t.Errorf("after two snapshots, a host has waited for only %s", host.longest)
		}
		b.bandwidth = 0
	})
}

func TestMirrorThatDiesWhileItCatchesUpReleasesHosts(t *testing.T) {
	inWorld(t, 2, loadBlocks, func(t *testing.T, w *world, _, b, _ *node) {
		w.kill(b)
		host := w.startLoad()
		defer host.stop()
		b.syncTime = 5 * time.Second
		w.start(b)
		w.pass(1500 * time.Millisecond)
		b.hangsUntil, b.syncTime = time.Now().Add(4*time.Second), 0
		w.pass(2 * time.Second)
		before := host.writes
		if w.pass(200 * time.Millisecond); host.writes != before {
			t.Fatal("the mirror does not hold back the host")
		}
		w.kill(b)
		if w.pass(time.Second); host.writes == before {
			t.Error("the host still waits")
		}
		w.start(b)
	})
}

func TestMirrorThatBarelyWorksDoesNotLimitHosts(t *testing.T) {
	inWorld(t, 2, loadBlocks, func(t *testing.T, w *world, _, b, _ *node) {
		host := w.startLoad()
		defer host.stop()
		b.bandwidth = 8 << 10
		w.pass(8 * time.Second)
		if before := host.writes; w.sleepUnlocked(w.ctx, time.Second) && host.writes-before < 100 {
			t.Errorf("the host makes %d writes a second", host.writes-before)
		}
		b.bandwidth = 0
	})
}
