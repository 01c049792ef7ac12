package mirror

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// fill adds maxCatchUps tickets like a given one.
func (q *Queue) fill(like ticket, lifetime time.Duration) {
	for i := range maxCatchUps {
		like.Volume, like.Mirror = cairn.ShareID(fmt.Sprint(i)), cairn.ReplicaID(fmt.Sprint(i))
		q.renew(like, lifetime)
	}
}

func TestOrderOfCatchUps(t *testing.T) {
	for name, c := range map[string]struct {
		others, own ticket
		after       time.Duration
		mustWait    bool
	}{
		"longer":                {others: ticket{Bytes: 1}, own: ticket{Bytes: 2}, mustWait: true},
		"equal":                 {others: ticket{Bytes: 1}, own: ticket{Bytes: 1}, mustWait: true},
		"about equal":           {others: ticket{Bytes: 90}, own: ticket{Bytes: 89}, mustWait: true},
		"shorter":               {others: ticket{Bytes: 2}, own: ticket{Bytes: 1}},
		"hosts wait":            {others: ticket{Bytes: 1}, own: ticket{Bytes: 1 << 40, IsUrgent: true}},
		"other hosts wait":      {others: ticket{Bytes: 2, IsUrgent: true}, own: ticket{Bytes: 1}, mustWait: true},
		"other hosts wait long": {others: ticket{Bytes: 1 << 42, IsUrgent: true}, own: ticket{Bytes: 1 << 30}},
		"second mirror":         {others: ticket{Bytes: 1}, own: ticket{Bytes: 2, Volume: "0"}},
		"others hang":           {others: ticket{Bytes: 1}, own: ticket{Bytes: 2}, after: time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var q Queue
				q.fill(c.others, time.Second)
				sleep(t.Context(), c.after)
				if c.own.Mirror = "own"; q.renew(c.own, time.Second) != c.mustWait {
					t.Errorf("the catch-up waits: %t", !c.mustWait)
				}
			})
		})
	}
}

func queueSetup() setup {
	return setup{minCopies: 2, hasSums: true, units: units{shortCatchUp: blockSize, compareStep: blockSize}}
}

// returnToFullQueue lets a mirror miss a write of the whole volume, and return while a node is busy.
func (w *world) returnToFullQueue(mirror, busy *node) *Queue {
	w.t.Helper()
	w.kill(mirror)
	w.mustWrite(0, loadBlocks)
	w.start(mirror)
	for mirror.running.replica == nil {
		w.pass(10 * time.Microsecond)
	}
	queue := busy.running.replica.cfg.Queue
	queue.fill(ticket{Bytes: 1}, 24*time.Hour)
	w.pass(5 * time.Second)
	w.wantQueued(mirror)
	return queue
}

func (w *world) wantQueued(mirror *node) {
	w.t.Helper()
	if s := statusOf(w.active.running.primary, mirror); !s.IsQueued {
		w.t.Fatalf("the mirror is not queued: %+v", s)
	}
}

func TestMirrorWaitsForOtherVolumes(t *testing.T) {
	for name, busy := range map[string]int{"at the primary": 0, "at the mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, queueSetup(), loadBlocks, func(t *testing.T, w *world, a, b, c *node) {
				queue := w.returnToFullQueue(b, w.nodes[busy])
				before := statusOf(a.running.primary, b)
				if w.pass(10 * time.Minute); statusOf(a.running.primary, b) != before {
					t.Errorf("the status has changed from %+v to %+v", before, statusOf(a.running.primary, b))
				}
				w.kill(c)
				w.mustWrite(0, 1) // The host now needs b, which goes first.
				queue.fill(ticket{}, 0)
				w.start(c)
			})
		})
	}
}

func TestFailedCatchUpLeavesQueue(t *testing.T) {
	for name, busy := range map[string]int{"at the primary": 0, "at the mirror": 1} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, queueSetup(), loadBlocks, func(t *testing.T, w *world, _, b, _ *node) {
				queue := w.returnToFullQueue(b, w.nodes[busy])
				w.shutDown(b)
				w.pass(time.Second)
				queue.renew(ticket{Mirror: "0"}, 0)
				if queue.renew(ticket{Volume: "large", Mirror: "0", Bytes: 1 << 40}, time.Second) {
					t.Error("a volume waits for a catch-up that has ended")
				}
				queue.fill(ticket{}, 0)
				w.start(b)
			})
		})
	}
}

func TestQueuedMirrorDelaysNoHost(t *testing.T) {
	for name, snapshots := range map[string]int{"slow link": 0, "behind the snapshots": 2} {
		t.Run(name, func(t *testing.T) {
			inWorldWith(t, queueSetup(), loadBlocks, func(t *testing.T, w *world, a, b, _ *node) {
				queue := w.returnToFullQueue(b, a)
				for range snapshots {
					w.requestSnapshot()
					w.pass(time.Second)
				}
				b.bandwidth = 1 << 20
				host := w.startLoad()
				w.pass(2 * time.Second)
				if host.stop(); host.longest > 50*time.Millisecond {
					t.Errorf("a host has waited for %s", host.longest)
				}
				w.mustWrite(0, 1) // The mirror has compared this block, and does not get the write.
				w.wantQueued(b)
				b.bandwidth = 0
				queue.fill(ticket{}, 0)
			})
		})
	}
}
