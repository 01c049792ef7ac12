package mirror

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

func isSimSyncPoint(id cairn.SnapshotID) bool { return strings.HasPrefix(string(id), "sync-") }

// maintainSyncPoints creates and deletes the primary's sync points like the actor. It returns when
// the cluster changes, or the next one is due.
func (p *process) maintainSyncPoints(ctx context.Context, primary *Primary, last *time.Time) {
	if p.syncInterval == 0 {
		p.awaitChange(ctx)
		return
	}
	inUse := primary.SyncPointsInUse()
	maps.DeleteFunc(p.snapshots, func(id cairn.SnapshotID, _ sectors) bool { return isSimSyncPoint(id) && !slices.Contains(inUse, id) })
	isDue := time.Since(*last) >= p.syncInterval
	if isDue {
		*last = time.Now()
	}
	if !primary.LacksSyncPoint() && (!isDue || primary.ConfirmSyncPoint()) {
		wait, cancel := context.WithDeadline(ctx, last.Add(p.syncInterval))
		defer cancel()
		p.awaitChange(wait)
		return
	}
	call, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	id := cairn.SnapshotID(fmt.Sprint("sync-", p.tick()))
	p.mu.Unlock()
	err := primary.CreateSyncPoint(call, id)
	if p.mu.Lock(); err != nil {
		p.sleepUnlocked(ctx, time.Second)
	}
}

// checkSyncPoint checks that a sync point which the standby has just taken equals the primary's.
func (w *world) checkSyncPoint(n *node, id cairn.SnapshotID) {
	data, first := n.snapshots[id], w.contents[id]
	switch {
	case first == nil:
		w.counts["sync points"]++
		w.contents[id] = data
	case !n.isAsync:
		w.failf("mirror %s has taken sync point %s", n.id, id)
	case !w.areEqual(first, data):
		w.failf("sync point %s has %v on the standby, but %v on the primary", id, data, first)
	default:
		w.counts["received sync points"]++
	}
}

// checkStandbyAtRest checks that the standby gets a sync point with the primary's current data.
func (w *world) checkStandbyAtRest(p *process) {
	if w.syncInterval == 0 || !w.sleepUnlocked(w.ctx, 2*w.syncInterval+time.Minute) {
		return
	}
	points := p.primary.SyncPointsInUse()
	if len(points) != 1 || !w.areEqual(w.nodes[mirroredNodes].snapshots[points[0]], p.cached()) {
		w.failf("at rest, the standby lacks the primary's data; sync points in use: %v", points)
	}
}

// TestStandbyFollowsIncrementally checks that hosts do not wait for a standby whose disk hangs, that
// an idle volume gets no sync points, and that a failover does not make the standby compare it all.
func TestStandbyFollowsIncrementally(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blocks = 64
		w := newWorld(t, setup{
			minCopies: 2, initialSize: blocks * blockSize, units: units{regionSize: blockSize}, syncInterval: time.Second,
			diskDelay: time.Millisecond, netDelay: time.Millisecond, raftDelay: time.Millisecond,
		})
		defer w.close()
		defer w.lock()()
		p, standby := w.awaitMembers(), w.nodes[mirroredNodes]
		write := func(first, count int) {
			start := time.Now()
			if err := p.newRequest(first, count).perform(w.ctx, hostWrite); err != nil || time.Since(start) > 100*time.Millisecond {
				t.Errorf("a write returns %v after %s", err, time.Since(start))
			}
		}
		standby.hangsUntil = time.Now().Add(5 * time.Second)
		for range 8 {
			write(0, len(w.versions))
			w.sleepUnlocked(w.ctx, 500*time.Millisecond)
		}
		w.checkStandbyAtRest(p)
		write(0, 1) // This also stamps the busy regions ahead.
		w.checkStandbyAtRest(p)
		before := w.counts["sync points"]
		if w.checkStandbyAtRest(p); w.counts["sync points"] != before {
			t.Errorf("an idle volume got %d sync points", w.counts["sync points"]-before)
		}

		old := w.active
		w.kill(old)
		w.markDown(old)
		w.failOver(w.nodes[1])
		old.isUp = true
		w.start(old)
		p = w.awaitMembers()
		write(0, 1)
		w.checkStandbyAtRest(p)
		status := p.primary.Status()
		if sent := status[len(status)-1].Sent; sent == 0 || sent > blockSize+8*(messageHeaderSize+hashSize) {
			t.Errorf("after the failover, the standby has got %d bytes for one block", sent)
		}
	})
}
