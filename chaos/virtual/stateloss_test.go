package virtual

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// TestStateLoss destroys data directories, so that a cluster continues from a state that is older
// than its pools. Once all nodes have rejoined, everything must be served again, and each
// acknowledged write must be served or preserved. Each case runs one cluster for every 20 of
// CAIRN_VIRTUAL_HOURS.
func TestStateLoss(t *testing.T) {
	for _, c := range []struct {
		name      string
		loseState func(*nemesis, *machine)
	}{
		{"recover", (*nemesis).recoverOnOutdatedNode},
		{"restore", (*nemesis).restoreOutdatedBackup},
	} {
		t.Run(c.name, func(t *testing.T) {
			runClusters(t, max(1, uintFromEnv(t, "CAIRN_VIRTUAL_HOURS", 0)/20), func(w *world) { w.runStateLoss(c.loseState) })
		})
	}
}

// TestRestoreFindsMovedReplicas restores a state that knows none of the volume's replicas.
func TestRestoreFindsMovedReplicas(t *testing.T) {
	dir := newScratchDir(t)
	replay.Test(t, 1, func(t *testing.T) {
		w := newSimulatedCluster(t, 1, dir)
		w.machines = nil
		for i := range 5 { // Each move needs a node without a replica.
			w.machines = append(w.machines, w.newMachine(i+1, dir))
		}
		defer w.shutDown()
		if !w.bootstrapCluster() || !w.createShares() || !w.createVolume() {
			return
		}
		n, first := &nemesis{users: w.startWriters()}, w.machines[0]
		defer n.stopUsers()
		backup := first.process.fetchStateBackup()
		for r := range w.leader().member.View().ReplicasOf(volumeID) {
			w.moveToFreeNode(r)
		}
		n.checkVolume()
		for _, m := range w.machines {
			n.crashMachine(m)
		}
		if n.restoreState(first, backup); n.restartFrom(first) {
			n.checkVolume()
		}
	})
}

// A promotion seals the active replica. Only its record of the role then shows that the share was not
// served from a pool that the restored state lacks.
func TestRestoreDuringSecondPromotion(t *testing.T) {
	dir := newScratchDir(t)
	replay.Test(t, 1, func(t *testing.T) {
		w := newSimulatedCluster(t, 1, dir)
		defer w.shutDown()
		if !w.bootstrapCluster() || !w.createShares() || !w.createVolume() {
			return
		}
		n, first := &nemesis{users: w.startWriters()}, w.machines[0]
		defer n.stopUsers()
		backup := first.process.fetchStateBackup()
		row := func(id cairn.ReplicaID) *cairn.Replica { return w.leader().member.View().Replica(id) }
		w.mustApply(&fsm.PromoteShare{Share: "s1", Replica: "s1-r2", Task: cairn.TaskID(w.newToken())})
		w.waitFor("the first promotion has ended", scale*time.Minute, w.isHealthy)
		for _, m := range w.machines {
			m.store.isBroken.Store(m.process.self == row("s1-r1").Node)
		}
		w.mustApply(&fsm.PromoteShare{Share: "s1", Replica: "s1-r1", Task: cairn.TaskID(w.newToken())})
		w.waitFor("the active replica is sealed", scale*time.Minute, func() bool { return row("s1-r2").Have.Sealed != "" })
		for _, m := range w.machines {
			n.crashMachine(m)
			m.store.isBroken.Store(false)
		}
		if n.restoreState(first, backup); n.restartFrom(first) {
			n.checkNoLostWrites()
		}
	})
}

func (w *world) moveToFreeNode(from *cairn.Replica) {
	v := w.leader().member.View()
	free := slices.Collect(v.Pools())
	for r := range v.ReplicasOf(from.Share) {
		free = slices.DeleteFunc(free, func(p *cairn.Pool) bool { return p.Node == r.Node })
	}
	to := fsm.Placement{ID: from.ID + "-moved", Pool: free[0].ID}
	w.mustApply(&fsm.MoveShare{Share: from.Share, Task: cairn.TaskID(w.newToken()), From: from.ID, To: to})
	w.waitFor("the replica has moved", scale*time.Minute, w.isHealthy)
}

// runStateLoss calls loseState, which must stop all machines and leave a state on the given one.
func (w *world) runStateLoss(loseState func(*nemesis, *machine)) {
	defer func() {
		if w.shutDown(); w.t.Failed() {
			w.t.Logf("to reproduce: CAIRN_VIRTUAL_SEED=%d go test -run %s", w.seed, w.t.Name())
		}
	}()
	if !w.bootstrapCluster() || !w.createShares() || !w.createVolume() {
		return
	}
	t := &nemesis{users: w.startWriters()}
	defer t.stopUsers()
	t.checkVolume()
	t.injectFaults(t.randomInt(4))
	if !t.healAllFaults() {
		return
	}
	for range 1 + t.randomInt(2) {
		first := t.machines[t.randomInt(len(t.machines))]
		if loseState(t, first); t.t.Failed() || !t.restartFrom(first) {
			return
		}
		t.checkVolume()
		t.checkNodesHaveSameState()
		if t.checkNoLostWrites(t.readOrphans()...); t.t.Failed() {
			return
		}
	}
}

// restartFrom starts the machine that has the state. The others rejoin with only their pools, and
// faults continue in between.
func (t *nemesis) restartFrom(first *machine) bool {
	t.agreement = newRaftAgreementChecker() // The new log repeats indexes of the lost one.
	t.staysDown = nil
	for _, i := range t.randomPermutation(len(t.machines)) {
		if m := t.machines[i]; m != first {
			t.staysDown = append(t.staysDown, m)
		}
	}
	t.startMachine(first)
	for len(t.staysDown) > 0 {
		t.injectFaults(t.randomInt(2) * t.randomInt(5))
		t.endAllFaults()
		t.resetClocks()
		m := t.staysDown[0]
		m.must(os.RemoveAll(m.dir))
		if t.t.Failed() || !t.joinWithToken(m, (*cluster.Node).RejoinToken) {
			return false
		}
		t.staysDown = t.staysDown[1:]
		t.startMachine(m)
	}
	t.injectFaults(t.randomInt(3))
	return !t.t.Failed() && t.healAllFaults() && t.waitForVoters()
}

// recoverOnOutdatedNode runs "cluster recover" on a machine that has usually been down for a while.
func (t *nemesis) recoverOnOutdatedNode(survivor *machine) {
	if t.withProbability(80) {
		t.crashMachine(survivor)
		t.staysDown = []*machine{survivor}
	}
	t.runUntilOutage()
	var lost []string
	for _, m := range t.machines {
		if m != survivor {
			lost = append(lost, m.name)
		}
	}
	t.logEvent("cluster recover", "the cluster is recovered on %s", survivor.name)
	t.recoverFromSurvivor(survivor, lost)
}

// restoreOutdatedBackup runs "cluster restore".
func (t *nemesis) restoreOutdatedBackup(m *machine) {
	backup := m.process.fetchStateBackup()
	t.logEvent("cluster backup", "the state of %s is backed up", m.name)
	t.runUntilOutage()
	t.restoreState(m, backup)
}

func (t *nemesis) restoreState(m *machine, backup *cluster.Backup) {
	t.logEvent("cluster restore", "the cluster is restored on %s", m.name)
	m.must(os.RemoveAll(m.dir))
	m.must((&cluster.Restore{
		Backup: backup, Node: m.name, DataDir: m.dir, Advertise: m.address, Hosts: []string{"10.0.0.1"},
		Now: m.now(), Dial: m.dial, Logger: slog.New(slog.NewTextHandler(&m.log, nil)),
	}).Run(t.t.Context(), false))
}

// fetchStateBackup is cluster.FetchBackup on the simulated network.
func (p *process) fetchStateBackup() *cluster.Backup {
	conn, err := p.member.Dial(p.self)
	p.must(err)
	defer conn.Close()
	stream, err := peerv1.NewPeerServiceClient(conn).Backup(p.ctx, &peerv1.BackupRequest{})
	p.must(err)
	var data bytes.Buffer
	for part, err := stream.Recv(); !errors.Is(err, io.EOF); part, err = stream.Recv() {
		p.must(err)
		data.Write(part.GetData())
	}
	backup, err := cluster.ReadBackup(&data)
	p.must(err)
	return backup
}

// runUntilOutage injects faults, and then crashes all machines. That often happens right after a
// failover, when the replicas differ the least.
func (t *nemesis) runUntilOutage() {
	t.injectFaults(1 + t.randomInt(10))
	if t.withProbability(60) {
		t.healNetworkAndDisks()
		t.resetDelays()
		time.Sleep(t.randomDuration(scale * 10 * time.Second))
		t.crashActiveNode([]cairn.ShareID{volumeID, t.randomReplicatedShare()}[t.randomInt(2)])
	}
	t.startVolumeWrites()
	for _, i := range t.randomPermutation(len(t.machines)) {
		t.crashMachine(t.machines[i])
	}
	t.resetClocks()
	t.healNetworkAndDisks()
	t.resetDelays()
}

// crashActiveNode crashes the node that serves a share, and waits a while for the next write.
func (t *nemesis) crashActiveNode(share cairn.ShareID) {
	p, isServed := t.findServingProcess(share)
	if !isServed {
		return
	}
	t.crashMachine(p.machine)
	count := len(t.history.acknowledgedLines(share))
	for start := time.Now(); len(t.history.acknowledgedLines(share)) == count && time.Since(start) < scale*15*time.Second; {
		time.Sleep(10 * time.Second)
		if share == volumeID {
			t.tryWriteAndRead()
		}
	}
}

// readOrphans returns the contents of the orphans that health conditions name, with their snapshots.
func (t *nemesis) readOrphans() (contents []string) {
	v := t.machines[0].process.member.View()
	conditions := slices.Collect(v.Conditions())
	for _, m := range t.machines {
		m.store.mu.Lock()
		objects := cloneObjects(m.store.objects)
		m.store.mu.Unlock()
		for id, o := range objects {
			if !slices.ContainsFunc(conditions, func(c cairn.Condition) bool { return strings.Contains(c.Message, "orphan "+string(id)+" ") }) {
				continue
			}
			lines, err := o.readLinesWithLog(objects)
			m.must(err)
			contents = append(contents, lines)
			for _, c := range o.snapshots {
				contents = append(contents, c.lines)
			}
		}
	}
	return contents
}
