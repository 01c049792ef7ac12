package lease_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/lease"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

var terms = lease.Terms{TTL: 2 * time.Second, Margin: 500 * time.Millisecond}

// fakeClock is a clock that the test advances manually.
type fakeClock struct{ now time.Duration }

func (c *fakeClock) currentTime() time.Duration { return c.now }

func TestHolderReportsRemainingLeaseTime(t *testing.T) {
	const ttl = 2 * time.Second
	for _, test := range []struct {
		name  string
		steps func(h *lease.Holder)
		now   time.Duration
		left  time.Duration
	}{
		{"nothing granted", func(*lease.Holder) {}, 0, 0},
		{"counted from the send time", func(h *lease.Holder) { h.Grant(time.Second, 0, ttl) }, 2500 * time.Millisecond, 500 * time.Millisecond},
		{"minus the age of the leadership proof", func(h *lease.Holder) { h.Grant(time.Second, 300*time.Millisecond, ttl) }, time.Second, 1700 * time.Millisecond},
		{"a response that took longer than the lease", func(h *lease.Holder) { h.Grant(time.Second, 0, ttl) }, 4 * time.Second, -time.Second},
		{"a late response does not shorten the lease", func(h *lease.Holder) {
			h.Grant(2*time.Second, 0, ttl)
			h.Grant(time.Second, 0, ttl)
		}, 3 * time.Second, time.Second},
		{"revoked", func(h *lease.Holder) {
			h.Grant(time.Second, 0, ttl)
			h.Revoke()
		}, time.Second, 0},
		{"granted again after it was revoked", func(h *lease.Holder) {
			h.Grant(9*time.Second, 0, ttl)
			h.Revoke()
			h.Grant(time.Second, 0, ttl)
		}, time.Second, ttl},
	} {
		t.Run(test.name, func(t *testing.T) {
			var h lease.Holder
			test.steps(&h)
			if got := h.Left(test.now); got != test.left {
				t.Errorf("left %s, want %s", got, test.left)
			}
		})
	}
}

func TestNewTermWaitsOutEarlierLeases(t *testing.T) {
	c := &fakeClock{now: time.Hour}
	table := lease.NewTable(terms, c.currentTime, 0)
	c.now += terms.TTL + terms.Margin
	if table.FenceIfSilent("n1") {
		t.Error("fenced before the earlier leader's lease had certainly expired")
	}
	c.now++
	if !table.FenceIfSilent("n1") {
		t.Error("not fenced after the lease and margin had passed")
	}
}

func TestFencedNodeGetsNoLeaseUntilCommittedUp(t *testing.T) {
	c := &fakeClock{}
	table := lease.NewTable(terms, c.currentTime, 7)
	c.now = time.Second
	if grant, fenced := table.RecordHeartbeat("n1", 6); grant || fenced {
		t.Errorf("a node that has not applied all entries before the term: granted %v, fenced %v", grant, fenced)
	}
	if grant, _ := table.RecordHeartbeat("n1", 7); !grant {
		t.Fatal("denied a healthy node")
	}
	c.now += terms.TTL + terms.Margin + 1
	if !table.FenceIfSilent("n1") {
		t.Fatal("a silent node was not fenced")
	}
	if grant, fenced := table.RecordHeartbeat("n1", 8); grant || !fenced {
		t.Error("granted between the decision and its commit")
	}
	if !table.HasReturned("n1") {
		t.Error("HasReturned() = false after a new heartbeat, want true")
	}
	if grant, _ := table.RecordHeartbeat("n1", 8); grant {
		t.Error("granted before its return was committed")
	}
	table.RecordCommit("n1", true, 9)
	if grant, _ := table.RecordHeartbeat("n1", 8); grant {
		t.Error("granted to a node that does not know that it was down")
	}
	if grant, _ := table.RecordHeartbeat("n1", 9); !grant {
		t.Error("refused after its return was committed")
	}
}

func TestPausedLeaseResumesOnceNodeCatchesUp(t *testing.T) {
	c := &fakeClock{}
	table := lease.NewTable(terms, c.currentTime, 7)
	for range 2 {
		if !table.Withhold("n1") {
			t.Error("Withhold() = false for a node that is up, want true")
		}
	}
	if grant, fenced := table.RecordHeartbeat("n1", 8); grant || fenced {
		t.Errorf("withheld twice: granted %v, fenced %v", grant, fenced)
	}
	table.Release("n1", 9)
	if grant, _ := table.RecordHeartbeat("n1", 9); grant {
		t.Error("granted while a second Withhold is in effect")
	}
	table.Release("n1", 0)
	if grant, _ := table.RecordHeartbeat("n1", 8); grant {
		t.Error("granted before the node applied the release index")
	}
	if grant, _ := table.RecordHeartbeat("n1", 9); !grant {
		t.Error("denied after the node applied the release index")
	}
	c.now += terms.TTL + terms.Margin + 1
	table.FenceIfSilent("n1")
	if table.Withhold("n1") {
		t.Error("reported that a fenced node may hold a lease")
	}
	table.Forget("n1")
	table.Release("n1", 10)
	if grant, _ := table.RecordHeartbeat("n1", 9); !grant {
		t.Error("a node that was forgotten is still withheld, or not granted its lease")
	}
}

func TestDownNodeStaysDownUntilHeartbeat(t *testing.T) {
	c := &fakeClock{now: time.Hour}
	table := lease.NewTable(terms, c.currentTime, 0)
	c.now += time.Second
	if table.HasReturned("n1") {
		t.Error("the start of a term counted as a heartbeat")
	}
	if grant, _ := table.RecordHeartbeat("n1", 9); grant {
		t.Error("a node that is down was granted a lease")
	}
}

// TestLeaseExpiresBeforeNodeIsMarkedDown simulates random delays, pauses, lost messages and leader
// changes. It checks the central invariant: a node holds no lease when a leader commits that it is
// down.
func TestLeaseExpiresBeforeNodeIsMarkedDown(t *testing.T) {
	seed := testseed.Get(t)
	for round := range uint64(200) {
		simulateLeases(t, rand.New(rand.NewPCG(seed, round)))
		if t.Failed() {
			t.Fatalf("seed %d, round %d", seed, round)
		}
	}
}

// leader is a simulated leader. Its proof of leadership stays fresh until a successor is elected,
// and then stops advancing.
type leader struct {
	table *lease.Table
	proof time.Duration
}

type heartbeatResponse struct {
	arrives, sent, age time.Duration
	granted            bool
}

func simulateLeases(t *testing.T, random *rand.Rand) {
	const node = cairn.NodeID("n1")
	c := &fakeClock{now: time.Hour}
	// These are log indexes: of the newest entry, of the node's last applied entry, and of the
	// entry that last marked the node as up.
	log, applied, up := uint64(0), uint64(0), uint64(0)
	current := &leader{table: lease.NewTable(terms, c.currentTime, log)}
	old := current // A deposed leader may keep responding, unaware that it was replaced.
	var holder lease.Holder
	var responses []heartbeatResponse
	down := false
	for range 400 {
		c.now += time.Duration(random.Int64N(int64(200 * time.Millisecond)))
		current.proof = c.now
		switch random.IntN(20) {
		case 0: // Elect a new leader.
			old, current = current, &leader{table: lease.NewTable(terms, c.currentTime, log), proof: c.now}
		case 1: // Pause all processes.
			c.now += time.Duration(random.Int64N(int64(4 * time.Second)))
		}
		if random.IntN(3) > 0 { // Deliver a heartbeat to the current or the old leader.
			to := current
			if random.IntN(4) == 0 {
				to = old
			}
			sent := c.now - time.Duration(random.Int64N(int64(50*time.Millisecond)))
			granted, _ := to.table.RecordHeartbeat(node, applied)
			granted = granted && (to != current || !down)
			responses = append(responses, heartbeatResponse{
				arrives: c.now + time.Duration(random.Int64N(int64(3*time.Second))), sent: sent, age: c.now - to.proof, granted: granted,
			})
		}
		responses = slices.DeleteFunc(responses, func(a heartbeatResponse) bool {
			if a.granted && a.arrives <= c.now {
				holder.Grant(a.sent, a.age, terms.TTL)
			}
			return !a.granted || a.arrives <= c.now
		})
		if random.IntN(3) == 0 { // Let the node apply part of the log.
			applied += random.Uint64N(log - applied + 1)
		}
		switch {
		case !down && current.table.FenceIfSilent(node):
			down = true
			log++
			if left := holder.Left(c.now); left > 0 {
				t.Errorf("declared down while it held a lease for another %s", left)
			}
		case down && current.table.HasReturned(node):
			log++
			up = log
			current.table.RecordCommit(node, true, up)
			down = false
		}
		if holder.Left(c.now) > 0 && applied < up {
			t.Error("holds a lease and does not know that it was down: another may have what it had")
		}
		if down && holder.Left(c.now) > 0 {
			t.Error("holds a lease while it is down")
		}
	}
}
