package virtual

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
)

// TestScale runs a cluster of CAIRN_VIRTUAL_NODES nodes, loses a quarter of them with the leader, and evens out the roles when they are back.
// It logs what that costs the leader, in the time of the product.
func TestScale(t *testing.T) {
	nodes, shares, dir := int(number(t, "CAIRN_VIRTUAL_NODES", 8)), int(number(t, "CAIRN_VIRTUAL_SHARES", 32)), scratch(t)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, dir)
		for len(w.machines) < nodes {
			w.machines = append(w.machines, w.newMachine(len(w.machines)+1, dir))
		}
		defer w.end()
		if !w.found() {
			return
		}
		t.Logf("%d nodes, %d shares with two copies", nodes, shares)
		zone, others := w.splitOffZone()
		w.phase("shares are created", func() { w.createAcross(others, shares) }, w.healthy)
		w.phase("idle", func() { <-time.After(scale * 5 * time.Second) }, w.healthy)
		w.phase("a zone fails over", func() { w.cutPower(zone) }, w.allServed)
		w.phase("it is back in sync", func() {
			for _, m := range zone {
				m.process = m.boot()
			}
		}, w.healthy)
		w.phase("roles are evened out", w.evenOut, w.healthy)
		for _, m := range zone {
			if !t.Failed() && w.leader().member.View().CountOn(m.process.self, cairn.RoleActive) == 0 {
				t.Errorf("%s has not got its part of the shares back", m.name)
			}
		}
		w.judge()
	})
}

// phase does something, waits for its result, and logs the traffic of the node that leads then.
func (w *world) phase(name string, do func(), done func() bool) {
	if w.t.Failed() {
		return
	}
	began, index := time.Now(), w.leader().member.View().Index()
	w.network.takeTraffic()
	do()
	if !w.wait(name, scale*time.Minute, done) {
		return
	}
	leader, seconds := w.leader(), time.Since(began).Seconds()/scale
	sent := w.network.takeTraffic()[leader.name]
	w.t.Logf("%s: %.1f s, %d log entries; the leader sends %.0f messages/s, %.0f KiB/s", name, seconds, leader.member.View().Index()-index,
		float64(sent.messages)/seconds, float64(sent.bytes)/1024/seconds)
}

// splitOffZone chooses a quarter of the machines: the leader, and others without a vote.
func (w *world) splitOffZone() (zone, others []*machine) {
	leader, votes := w.leader(), map[cairn.NodeID]bool{}
	for _, member := range leader.member.Status().Members {
		votes[member.Node.ID] = member.Votes
	}
	zone = []*machine{leader.machine}
	for _, m := range w.machines {
		if !votes[m.process.self] && len(zone) < len(w.machines)/4 {
			zone = append(zone, m)
		} else if m != leader.machine {
			others = append(others, m)
		}
	}
	return zone, others
}

// createAcross spreads active replicas over all machines, and standbys over those outside the zone.
func (w *world) createAcross(others []*machine, shares int) {
	w.createType()
	var all []fsm.CreateFromSnapshot
	for n := range shares {
		active := w.machines[n%len(w.machines)]
		standby := active
		for standby == active {
			standby = others[w.pick(len(others))]
		}
		all = append(all, fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: *w.newShare(active, standby)}})
	}
	for batch := range slices.Chunk(all, fsm.MaxBatch) {
		w.must(&fsm.CreateShares{Shares: batch})
	}
}

func (w *world) cutPower(zone []*machine) {
	var dying sync.WaitGroup
	for _, m := range zone {
		p := m.process
		m.process = nil
		dying.Go(func() { p.die(true) })
	}
	dying.Wait()
}

func (w *world) allServed() bool {
	return w.leader() != nil && !slices.ContainsFunc(w.shares, func(id cairn.ShareID) bool {
		_, served := w.servedBy(id)
		return !served
	})
}

// evenOut begins all promotions of the plan at once.
func (w *world) evenOut() {
	var asking sync.WaitGroup
	leader := w.leader().member
	for _, turn := range placement.Roles(leader.View()) {
		asking.Go(func() {
			result, err := leader.Apply(w.t.Context(), w.meta(), &fsm.PromoteShare{Share: turn.Share.ID, Replica: turn.To.ID, Task: cairn.TaskID(w.token())})
			if err := errors.Join(err, result.Err); err != nil {
				w.t.Errorf("promotion of %s: %v", turn.Share.ID, err)
			}
		})
	}
	asking.Wait()
}
