package virtual

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// nemesis injects random faults one at a time. Their effects may overlap.
type nemesis struct {
	*users
	staysDown []*machine // machines that no random action starts
}

// injectFaults runs random faults and operator actions, until the test fails.
func (t *nemesis) injectFaults(count int) {
	for i := 0; i < count && !t.t.Failed(); i++ {
		time.Sleep(t.randomDuration(scale * 8 * time.Second))
		t.restartFailedProcesses()
		t.startVolumeWrites()
		t.runRandomFaultOrAdminOp()
		t.reportViolations()
	}
}

// runRandomFaultOrAdminOp injects a fault, heals faults, or performs an operator action.
func (t *nemesis) runRandomFaultOrAdminOp() {
	m := t.machines[t.randomInt(len(t.machines))]
	switch t.randomInt(19) {
	case 0, 1:
		t.partitionMachine(m)
	case 2, 3, 4:
		t.healNetworkAndDisks()
	case 5:
		t.crashMachine(m)
	case 6, 7:
		t.startOneMachine()
	case 8:
		t.pauseMachine(m)
	case 9:
		t.breakLogDisk(m)
	case 10:
		skew := t.randomDuration(100*time.Second) - 50*time.Second
		t.logEvent("clock", "the wall clock of %s jumps by %s", m.name, skew)
		m.skew.Add(int64(skew))
		m.skew.Store(min(max(m.skew.Load(), int64(-50*time.Second)), int64(50*time.Second)))
	case 11:
		t.network.changeConnectivity(func() {
			t.network.maxDelay, t.network.loss = 2*time.Millisecond, 0
			if t.withProbability(50) {
				t.network.maxDelay, t.network.loss = t.randomDuration(scale*time.Second)+time.Millisecond, t.randomInt(30)
			}
		})
		t.logEvent("delay", "messages take up to %s, %d%% of packets are lost", t.network.maxDelay, t.network.loss)
	case 12:
		t.createSnapshot(t.randomReplicatedShare())
	case 13:
		t.promoteOrTransferLeadership()
	case 14:
		t.delayInboundThenDropOutbound(m)
	case 15:
		t.createGroupSnapshot([]cairn.GroupID{allGroup, roundRobinGroup}[t.randomInt(2)])
	case 16:
		t.promoteGroup()
	case 17:
		t.moveRandomReplica()
	case 18:
		t.startRebalance()
	}
}

// partitionMachine disconnects a machine from some of the others, in one or both directions.
func (t *nemesis) partitionMachine(m *machine) {
	to, from := t.withProbability(80), t.withProbability(80)
	var others []string
	for _, other := range t.machines {
		if other != m && t.withProbability(80) {
			others = append(others, other.name)
		}
	}
	t.logEvent("partition", "%s is cut off: to %v %v, from them %v", m.name, others, to, from)
	t.network.changeConnectivity(func() {
		for _, other := range others {
			t.network.blocked[[2]string{m.name, other}] = to
			t.network.blocked[[2]string{other, m.name}] = from
		}
	})
}

// delayInboundThenDropOutbound gradually increases the latency of a machine's incoming traffic,
// slowly enough for Raft to tolerate it. It then drops the machine's outgoing traffic. The machine
// thus keeps receiving delayed responses to requests that may be a whole lease period old.
func (t *nemesis) delayInboundThenDropOutbound(m *machine) {
	const step, lease = scale * 100 * time.Millisecond, scale * 2 * time.Second
	maxLatency := t.randomDuration(lease)
	t.logEvent("decay", "the incoming latency of %s grows to %s, and then its outgoing traffic is dropped", m.name, maxLatency)
	for latency := step; latency < maxLatency; latency += step {
		t.network.changeConnectivity(func() { t.network.extraDelay[m.name] = latency })
		time.Sleep(2 * step)
	}
	t.network.changeConnectivity(func() {
		for _, other := range t.machines {
			t.network.blocked[[2]string{m.name, other.name}] = other != m
		}
	})
	time.Sleep(2 * lease)
}

func (t *nemesis) healNetworkAndDisks() {
	t.logEvent("heal", "the network is healed")
	for _, m := range t.machines {
		m.resumeLogDisk()
		m.logDiskFull.Store(false)
	}
	t.network.changeConnectivity(func() {
		clear(t.network.blocked)
		clear(t.network.paused)
		clear(t.network.firewalled)
		clear(t.network.smallMTU)
		clear(t.network.extraDelay)
	})
}

// resetClocks removes all skew, which could prevent a node from joining.
func (t *nemesis) resetClocks() {
	for _, m := range t.machines {
		m.skew.Store(0)
	}
}

func (t *nemesis) resetDelays() {
	t.network.changeConnectivity(func() { t.network.maxDelay, t.network.loss = 2*time.Millisecond, 0 })
}

func (t *nemesis) crashMachine(m *machine) {
	if m.process == nil {
		return
	}
	silently := t.withProbability(50)
	t.logEvent("crash", "%s dies, silently %v", m.name, silently)
	t.killProcess(m, silently)
}

// killProcess hides the machine's process from the simulated clients and then crashes it.
func (t *nemesis) killProcess(m *machine, silently bool) {
	p := m.process
	t.users.mu.Lock()
	p.dead.Store(true)
	m.process = nil
	t.users.mu.Unlock()
	p.crash(silently)
}

// restartFailedProcesses restarts processes that have stopped themselves, as a service manager
// would.
func (t *nemesis) restartFailedProcesses() {
	for _, m := range t.runningMachines() {
		if m.process.failed.Load() {
			t.logEvent("failed", "%s has stopped itself", m.name)
			t.killProcess(m, false)
			t.startOneMachine()
		}
	}
}

func (t *nemesis) startOneMachine() {
	for _, m := range t.machines {
		if m.process == nil && !slices.Contains(t.staysDown, m) {
			t.startMachine(m)
			return
		}
	}
}

func (t *nemesis) startMachine(m *machine) {
	t.logEvent("start", "%s starts", m.name)
	p := m.startProcess()
	t.users.mu.Lock()
	m.process = p
	t.users.mu.Unlock()
}

// pauseMachine simulates SIGSTOP for a random time by blocking the machine's network traffic and
// log writes.
func (t *nemesis) pauseMachine(m *machine) {
	duration := t.randomDuration(scale*6*time.Second) + time.Second
	t.logEvent("stop", "%s is stopped for %s", m.name, duration)
	m.hangLogDisk()
	t.network.changeConnectivity(func() { t.network.paused[m.name] = true })
	time.Sleep(duration)
	m.resumeLogDisk()
	t.network.changeConnectivity(func() { delete(t.network.paused, m.name) })
	for range 200 { // Stale messages may arrive now, so check often for two writers.
		time.Sleep(scale * 100 * time.Microsecond)
		t.checkSingleWriter()
	}
}

// breakLogDisk makes the disk of a machine's Raft log hang or fill up.
func (t *nemesis) breakLogDisk(m *machine) {
	if t.withProbability(50) {
		t.logEvent("disk", "the disk of %s is full", m.name)
		m.logDiskFull.Store(true)
		return
	}
	t.logEvent("disk", "the disk of %s hangs", m.name)
	m.hangLogDisk()
}

// promoteOrTransferLeadership promotes a random standby or transfers Raft leadership.
func (t *nemesis) promoteOrTransferLeadership() {
	p := t.findLeader()
	if p == nil {
		return
	}
	if t.withProbability(30) {
		t.logEvent("transfer", "leadership transfer from %s: %v", p.name, p.member.TransferLeadership(t.ctx, ""))
		return
	}
	share := t.randomReplicatedShare()
	for row := range p.member.View().ReplicasOf(share) {
		if row.Role == cairn.RoleStandby && t.withProbability(60) {
			result, err := p.member.Apply(t.ctx, t.newCommandMeta(), &fsm.PromoteShare{Share: share, Replica: row.ID, Task: cairn.TaskID(t.newToken())})
			t.logEvent("promote", "%s to %s: %v %v", share, row.ID, err, result.Err)
			return
		}
	}
}
