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

// TestScale runs a cluster of CAIRN_VIRTUAL_NODES nodes, crashes a quarter of them including the
// leader, and rebalances the roles after they return. It logs the leader's load in each phase, in
// unscaled time.
func TestScale(t *testing.T) {
	nodes, shares, dir := int(uintFromEnv(t, "CAIRN_VIRTUAL_NODES", 8)), int(uintFromEnv(t, "CAIRN_VIRTUAL_SHARES", 32)), newScratchDir(t)
	synctest.Test(t, func(t *testing.T) {
		w := newSimulatedCluster(t, 1, dir)
		for len(w.machines) < nodes {
			w.machines = append(w.machines, w.newMachine(len(w.machines)+1, dir))
		}
		defer w.shutDown()
		if !w.bootstrapCluster() {
			return
		}
		t.Logf("%d nodes, %d shares with two copies", nodes, shares)
		zone, others := w.selectZoneWithLeader()
		w.measureLeaderLoad("shares are created", func() { w.createSharesOnAllMachines(others, shares) }, w.isHealthy)
		w.measureLeaderLoad("idle", func() { <-time.After(scale * 5 * time.Second) }, w.isHealthy)
		w.measureLeaderLoad("a zone fails over", func() { w.crashMachinesSilently(zone) }, w.areAllSharesExported)
		w.measureLeaderLoad("it is back in sync", func() {
			for _, m := range zone {
				m.process = m.startProcess()
			}
		}, w.isHealthy)
		w.measureLeaderLoad("roles are evened out", w.rebalanceActiveReplicas, w.isHealthy)
		for _, m := range zone {
			if !t.Failed() && w.findLeader().member.View().CountOn(m.process.self, cairn.RoleActive) == 0 {
				t.Errorf("%s did not regain its share of the active replicas", m.name)
			}
		}
		w.reportViolations()
	})
}

// measureLeaderLoad calls the do function and waits until the done function returns true. It then
// logs the elapsed time and how much traffic the current leader has sent.
func (w *world) measureLeaderLoad(name string, do func(), done func() bool) {
	if w.t.Failed() {
		return
	}
	began, index := time.Now(), w.findLeader().member.View().Index()
	w.network.takeTrafficCounters()
	do()
	if !w.waitFor(name, scale*time.Minute, done) {
		return
	}
	leader, seconds := w.findLeader(), time.Since(began).Seconds()/scale
	sent := w.network.takeTrafficCounters()[leader.name]
	w.t.Logf("%s: %.1f s, %d log entries; the leader sends %.0f messages/s, %.0f KiB/s", name, seconds, leader.member.View().Index()-index,
		float64(sent.messages)/seconds, float64(sent.bytes)/1024/seconds)
}

// selectZoneWithLeader selects a quarter of the machines as a zone: the leader and some non-voters.
func (w *world) selectZoneWithLeader() (zone, others []*machine) {
	leader, votes := w.findLeader(), map[cairn.NodeID]bool{}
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

// createSharesOnAllMachines spreads the active replicas of new shares over all machines. It places
// standbys only on the given machines, which the test does not crash.
func (w *world) createSharesOnAllMachines(others []*machine, shares int) {
	w.createShareType()
	var all []fsm.CreateFromSnapshot
	for n := range shares {
		active := w.machines[n%len(w.machines)]
		standby := active
		for standby == active {
			standby = others[w.randomInt(len(others))]
		}
		all = append(all, fsm.CreateFromSnapshot{Create: fsm.CreateFencedShare{Create: *w.newCreateShareCommand(active, standby)}})
	}
	for batch := range slices.Chunk(all, fsm.MaxBatch) {
		w.mustApply(&fsm.CreateShares{Shares: batch})
	}
}

func (w *world) crashMachinesSilently(zone []*machine) {
	var dying sync.WaitGroup
	for _, m := range zone {
		p := m.process
		m.process = nil
		dying.Go(func() { p.crash(true) })
	}
	dying.Wait()
}

func (w *world) areAllSharesExported() bool {
	return w.findLeader() != nil && !slices.ContainsFunc(w.shares, func(id cairn.ShareID) bool {
		_, served := w.findServingProcess(id)
		return !served
	})
}

// rebalanceActiveReplicas spreads the active replicas evenly over the nodes. It starts all the
// necessary promotions concurrently.
func (w *world) rebalanceActiveReplicas() {
	var promotions sync.WaitGroup
	leader := w.findLeader().member
	for _, promotion := range placement.BalanceRoles(leader.View()) {
		promotions.Go(func() {
			result, err := leader.Apply(w.t.Context(), w.newCommandMeta(), &fsm.PromoteShare{Share: promotion.Share.ID, Replica: promotion.To.ID, Task: cairn.TaskID(w.newToken())})
			if err := errors.Join(err, result.Err); err != nil {
				w.t.Errorf("promotion of %s: %v", promotion.Share.ID, err)
			}
		})
	}
	promotions.Wait()
}
