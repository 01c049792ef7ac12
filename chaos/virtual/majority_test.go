package virtual

import (
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
)

// loseMajorityAndRecover permanently destroys all machines but one, recovers the cluster from the
// survivor, and joins new machines.
func (t *nemesis) loseMajorityAndRecover() {
	t.stopUsers()
	t.resetClocks()
	// Wait for the standbys to catch up. They can be one replication interval behind, and a
	// failover would lose the writes of that interval.
	time.Sleep(3 * scale * 10 * time.Second)
	if !t.waitFor("the cluster is healthy before the loss", scale*time.Minute, func() bool { t.restartFailedProcesses(); t.deleteBlockingDivergedSnapshots(); return t.isHealthy() }) {
		return
	}
	survivor := t.machines[t.randomInt(len(t.machines))]
	var lostMachines []*machine
	var names []string
	for _, m := range t.machines {
		if m != survivor {
			lostMachines, names = append(lostMachines, m), append(names, m.name)
		}
	}
	t.logEvent("majority", "%v are permanently lost", names)
	t.forgetLostWrites(lostMachines...)
	v := survivor.process.member.View()
	t.shares = slices.DeleteFunc(t.shares, func(share cairn.ShareID) bool {
		return !slices.ContainsFunc(slices.Collect(v.ReplicasOf(share)), func(r *cairn.Replica) bool { return r.Node == survivor.process.self })
	})
	if !slices.ContainsFunc(slices.Collect(v.ReplicasOf(volumeID)), func(r *cairn.Replica) bool { return r.Node == survivor.process.self && !r.IsAsync }) {
		t.volume = nil
	}
	// Kill the surviving machine last, so that the other machines cannot commit entries without it.
	for _, m := range append(lostMachines, survivor) {
		t.killProcess(m, t.withProbability(50))
	}
	// Forget the recorded Raft log entries, because those that only the destroyed machines stored
	// are gone.
	t.agreement = newRaftAgreementChecker()
	t.recoverFromSurvivor(survivor, names)
	survivor.process = survivor.startProcess()
	if !t.waitFor("one machine serves everything", scale*5*time.Minute, func() bool { return t.servesAllShares(survivor.process) }) {
		return
	}
	for _, m := range lostMachines {
		t.replaceMachine(m, survivor.process)
	}
	if t.t.Failed() || !t.waitForVoters() {
		return
	}
	// The volume may need a second copy to serve its host.
	if t.volume != nil && !t.waitFor("the volume gets a new replica", scale*5*time.Minute, func() bool {
		return len(slices.Collect(survivor.process.member.View().ReplicasOf(volumeID))) > 1
	}) {
		return
	}
	if t.waitFor("the cluster is healthy on new machines", scale*time.Minute, t.isHealthy) {
		t.checkVolume()
		t.reportViolations()
		t.checkNodesHaveSameState()
		t.checkNoLostWrites()
	}
}

func (t *nemesis) recoverFromSurvivor(survivor *machine, lost []string) {
	r, err := cluster.NewRecovery(survivor.dir, slog.New(slog.NewTextHandler(&survivor.log, nil)))
	survivor.must(err)
	r.Dial = survivor.dial
	nodes, err := r.Check(t.t.Context(), lost)
	survivor.must(err)
	survivor.must(r.ForceSingleVoter(nodes))
	survivor.must(r.Close())
}

// servesAllShares ignores the volume, which waits until the lost nodes are removed.
func (t *nemesis) servesAllShares(p *process) bool {
	return p.member.IsLeader() && !slices.ContainsFunc(t.shares, func(share cairn.ShareID) bool {
		at, served := t.findServingProcess(share)
		return !served || at != p
	})
}

// replaceMachine removes a lost machine from the cluster and joins an empty one with the same name.
func (t *nemesis) replaceMachine(m *machine, leader *process) {
	result, err := leader.member.RemoveMember(t.t.Context(), t.newCommandMeta(), leader.member.View().NodeByName(m.name).ID, true)
	if err != nil || result.Err != nil {
		t.failWithTrace("%s is not removed: %v, %v", m.name, err, result.Err)
		return
	}
	m.must(os.RemoveAll(m.dir))
	m.store, m.image = &poolStore{objects: make(map[cairn.ReplicaID]*object)}, nil
	if t.joinMachine(m) {
		m.process = m.startProcess()
	}
}
