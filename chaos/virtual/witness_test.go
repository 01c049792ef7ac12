package virtual

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// witnessedPair has the storage nodes n1 and n2, and the witness n3. At first n1 leads.
type witnessedPair struct {
	*world
	n1, n2, witness *machine
}

// runWithWitness starts the cluster with one share that n1 serves.
func runWithWitness(t *testing.T, test func(witnessedPair)) {
	dir := newScratchDir(t)
	synctest.Test(t, func(t *testing.T) {
		w := newSimulatedCluster(t, 1, dir)
		p := witnessedPair{w, w.newMachine(1, dir), w.newMachine(2, dir), w.newMachine(3, dir)}
		w.diskFaultPercent, w.machines, p.witness.isWitness = 0, []*machine{p.n1, p.n2, p.witness}, true
		defer w.shutDown()
		if !w.bootstrapCluster() {
			return
		}
		w.createShareType()
		w.mustApply(w.newCreateShareCommand(p.n1, p.n2))
		if p.awaitHealth() {
			test(p)
		}
	})
}

func (p witnessedPair) awaitHealth() bool {
	defer time.Sleep(scale * 5 * time.Second)
	return p.waitFor("the share is in sync", scale*time.Minute, p.isHealthy)
}

func (p witnessedPair) powerOff(m *machine) {
	m.process.crash(true)
	m.process = nil
}

func (p witnessedPair) handovers() int {
	return strings.Count(p.witness.log.String(), "this witness hands the leadership over")
}

func (p witnessedPair) awaitLeader(m *machine, limit time.Duration) bool {
	return p.waitFor(m.name+" leads", scale*limit, func() bool { return p.findLeader() == m.process })
}

func TestStorageNodeWinsElectionsWhenItsLogAllows(t *testing.T) {
	runWithWitness(t, func(p witnessedPair) {
		for from, to, round := p.n1, p.n2, 0; round < 8; from, to, round = to, from, round+1 {
			p.powerOff(from)
			// Raft's timers fire within three timeouts of 300 ms.
			if !p.awaitLeader(to, time.Second) {
				return
			}
			if p.handovers() > 0 {
				p.failWithTrace("the witness has won an election with a log that was no longer")
				return
			}
			from.process = from.startProcess()
			if !p.awaitHealth() {
				return
			}
		}
	})
}

func TestWitnessPassesItsLongerLogOn(t *testing.T) {
	runWithWitness(t, func(p witnessedPair) {
		p.powerOff(p.n2)
		for i := range 10 {
			p.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: fmt.Sprint("t", i), Format: cairn.FormatFiles}})
		}
		p.powerOff(p.n1)
		p.n2.process = p.n2.startProcess()
		if p.awaitLeader(p.n2, 3*time.Second) && (p.handovers() != 1 || p.n2.process.member.View().Type("t9") == nil) {
			p.failWithTrace("n2 leads after %d handovers, want 1 and all entries", p.handovers())
		}
	})
}

func TestFailedWitnessInterruptsNoLease(t *testing.T) {
	runWithWitness(t, func(p witnessedPair) {
		term := p.n1.process.member.Status().Term
		p.powerOff(p.witness)
		for range 400 {
			time.Sleep(scale * 50 * time.Millisecond)
			if !p.n1.process.member.LeaseValid() || !p.n2.process.member.LeaseValid() || p.n1.process.member.Status().Term != term {
				p.failWithTrace("a lease or the term has ended")
				return
			}
		}
	})
}

func TestBrokenLinkDoesNotWaitForTheWitnessToLead(t *testing.T) {
	runWithWitness(t, func(p witnessedPair) {
		leader, other := p.n1.process.member, p.n2.process.self
		term := leader.Status().Term
		p.network.changeConnectivity(func() { cutLinks("n1", "n2")(p.network) })
		if !p.waitFor("n2 is down", scale*3*time.Second, func() bool { return leader.View().Node(other).State == cairn.NodeDown }) {
			return
		}
		if time.Sleep(scale * time.Minute); !leader.IsLeader() || leader.Status().Term != term {
			p.failWithTrace("the leader has changed")
		}
	})
}

// TestLeadershipFollowsTheNewestData restarts the node that has served alone across a broken link.
// The other one leads meanwhile, and cannot give it a lease.
func TestLeadershipFollowsTheNewestData(t *testing.T) {
	runWithWitness(t, func(p witnessedPair) {
		p.network.changeConnectivity(func() { cutLinks("n1", "n2")(p.network) })
		time.Sleep(scale * 2 * time.Minute) // The standby falls too far behind for a failover.
		p.powerOff(p.n1)
		if !p.awaitLeader(p.n2, 5*time.Second) {
			return
		}
		time.Sleep(scale * 10 * time.Second)
		p.n1.process = p.n1.startProcess()
		if !p.awaitLeader(p.n1, 20*time.Second) {
			return
		}
		term := p.n1.process.member.Status().Term
		time.Sleep(scale * time.Minute)
		if serving, _ := p.findServingProcess(p.shares[0]); serving != p.n1.process || p.n1.process.member.Status().Term != term {
			p.failWithTrace("n1 does not serve the share, or the leader has changed again")
		}
	})
}
