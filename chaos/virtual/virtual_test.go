// Disable the post-quantum key exchange, which accounts for a third of the cost of a TLS handshake.
//
//go:debug tlsmlkem=0
package virtual

import (
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/replay"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// TestClusters injects random faults into simulated clusters and checks their invariants. The
// clusters run in parallel, for a total of CAIRN_VIRTUAL_HOURS virtual hours. Their seeds are
// consecutive and start at CAIRN_VIRTUAL_SEED.
func TestClusters(t *testing.T) {
	hours := uintFromEnv(t, "CAIRN_VIRTUAL_HOURS", 4)
	life := min(hours, uintFromEnv(t, "CAIRN_VIRTUAL_LIFE", 20)) // hours per cluster
	runClusters(t, (hours+life-1)/life, func(w *world) { w.runFaultRounds(time.Duration(life) * time.Hour) })
}

// runClusters calls run for each of count clusters, and logs a summary.
func runClusters(t *testing.T, count uint64, run func(*world)) {
	seed, cpuBefore := uintFromEnv(t, "CAIRN_VIRTUAL_SEED", 1), usedCPU()
	defer debug.SetGCPercent(debug.SetGCPercent(400))
	t.Logf("seed %d, %d clusters, timings of the product times %d", seed, count, scale)
	var mu sync.Mutex
	var failed atomic.Bool
	total, lived, began := map[string]int{}, time.Duration(0), time.Now()
	t.Run("seeds", func(t *testing.T) {
		for i := range count {
			if !testshard.Get(t).Has(int(i)) {
				continue
			}
			t.Run(fmt.Sprint(seed+i), func(t *testing.T) {
				replay.Parallel(t)
				if failed.Load() {
					t.Skip("another cluster has found a violation")
				}
				defer func() { failed.Store(failed.Load() || t.Failed()) }()
				dir := newScratchDir(t)
				replay.Test(t, seed+i, func(t *testing.T) {
					w := newSimulatedCluster(t, seed+i, dir)
					run(w)
					mu.Lock()
					defer mu.Unlock()
					lived += time.Since(w.began)
					for kind, n := range w.eventCounts {
						total[kind] += n
					}
				})
			})
		}
	})
	var kinds []string
	for kind, n := range total {
		kinds = append(kinds, fmt.Sprintf("%d %s", n, kind))
	}
	slices.Sort(kinds)
	t.Logf("%.0f cluster-hours in %s, %.2f s of CPU each: %s", lived.Hours(), time.Since(began).Round(time.Second),
		(usedCPU()-cpuBefore).Seconds()/max(lived.Hours(), 1), strings.Join(kinds, ", "))
}

func usedCPU() time.Duration {
	used := syscall.Rusage{}
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &used)
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}

func uintFromEnv(t *testing.T, name string, fallback uint64) uint64 {
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// newScratchDir returns a temporary directory, in memory if the machine supports it.
func newScratchDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "cairn-virtual-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// runFaultRounds runs the cluster for the given duration in rounds. Each round injects faults,
// heals them, and checks all invariants. Half of the clusters of each shard have a volume.
func (w *world) runFaultRounds(duration time.Duration) {
	t := &nemesis{}
	defer func() {
		if t.users != nil {
			t.stopUsers()
		}
		w.shutDown()
		if w.t.Failed() {
			w.t.Logf("to reproduce: CAIRN_VIRTUAL_SEED=%d CAIRN_VIRTUAL_HOURS=%.0f", w.seed, duration.Hours())
		}
	}()
	if !w.bootstrapCluster() || !w.createShares() || w.seed%4 < 2 && !w.createVolume() {
		return
	}
	t.users = w.startUsers()
	for time.Since(w.began) < duration && !w.t.Failed() {
		if t.injectFaults(5 + w.randomInt(20)); w.t.Failed() {
			return
		}
		t.healFaultsAndCheckInvariants()
		if w.t.Failed() {
			return
		}
	}
	// Destroy a majority of the machines only if no share is unreplicated, because such a share
	// would be lost.
	if len(t.roundRobinShares) == 0 {
		t.loseMajorityAndRecover()
	}
}

func (w *world) shutDown() {
	for _, m := range w.machines {
		if m.process != nil {
			m.process.crash(false)
		}
	}
	time.Sleep(time.Hour) // Let all pending deadlines expire.
}

// reportViolations fails the test for each violation recorded so far.
func (w *world) reportViolations() {
	for _, violation := range w.history.takeViolations() {
		w.failWithTrace("%s", violation)
	}
}

func (t *nemesis) endAllFaults() {
	t.healNetworkAndDisks()
	for range t.machines {
		t.startOneMachine()
	}
	t.resetDelays()
}

// healAllFaults ends all faults, and reports whether the cluster becomes healthy.
func (t *nemesis) healAllFaults() bool {
	t.resetClocks()
	t.endAllFaults()
	return t.waitFor("everything is well again", scale*time.Minute, func() bool {
		t.restartFailedProcesses()
		t.deleteBlockingDivergedSnapshots()
		return t.isHealthy()
	})
}

func (t *nemesis) healFaultsAndCheckInvariants() {
	if !t.healAllFaults() {
		return
	}
	t.checkRebalanceFinishes()
	t.history.checkOneWriter()
	t.history.checkLinearizable()
	t.reportViolations()
	t.checkVolume()
	t.checkNodesHaveSameState()
	t.checkNoLostWrites()
	t.checkSnapshotsMatchOnReplicas()
	t.checkImportsLeaveNoVolumes()
	t.checkGroupSnapshotConsistency()
	t.checkBackupsRunAndCleanUp()
	if t.withProbability(50) && !t.t.Failed() {
		t.backUpOrRestoreMachine()
	}
}

// deleteBlockingDivergedSnapshots deletes each diverged snapshot (unreplicated writes saved after a
// failover) that blocks the resync or removal of a replica, as an operator would. It first saves
// the snapshot's content for the data loss check.
func (t *nemesis) deleteBlockingDivergedSnapshots() {
	p := t.findLeader()
	if p == nil {
		return
	}
	v := p.member.View()
	for _, share := range t.replicatedShares() {
		for row := range v.ReplicasOf(share) {
			move := v.Move(share)
			leaves := move.Running() && move.From == row.ID && v.StepOf(move) == fsm.MoveRemoves
			if !leaves && !strings.Contains(row.Have.Fault.Message, "delete that one, and Cairn copies the replica again") {
				continue
			}
			for i := range v.InstancesOn(row.ID) {
				if snap := v.Snapshot(i.Snapshot); snap == nil || !snap.Diverged || snap.Status == cairn.StatusDeleting {
					continue
				}
				data, err := t.readReplicaContents(row, i.Snapshot)
				if err != nil {
					continue
				}
				t.deletedDivergedData = append(t.deletedDivergedData, data)
				t.logEvent("operator", "diverged snapshot %s on %s is inspected and deleted", i.Snapshot, row.ID)
				_, _ = p.member.Apply(t.t.Context(), t.newCommandMeta(), &fsm.DeleteSnapshot{ID: i.Snapshot})
			}
		}
	}
}

// checkNodesHaveSameState checks that all nodes have the same state and that the events have no
// gaps.
func (t *nemesis) checkNodesHaveSameState() {
	t.waitFor("all states are equal", scale*10*time.Second, func() bool {
		want := t.machines[0].process.member.View()
		for _, m := range t.machines {
			if v := m.process.member.View(); v.Index() != want.Index() || v.Digest() != want.Digest() {
				return false
			}
		}
		return true
	})
	for _, m := range t.machines {
		if at, diverged := m.process.member.Machine().Divergence(); diverged {
			t.failWithTrace("the state of %s differs from the others' at entry %d", m.name, at)
		}
	}
	v := t.machines[0].process.member.View()
	next, times := v.FirstEvent(), map[string]int{}
	for e := range v.Events(0) {
		if e.Seq != next {
			t.failWithTrace("event %d follows %d", e.Seq, next-1)
		}
		next = e.Seq + 1
		if e.Kind == "quota.set" {
			if times[e.Message()]++; times[e.Message()] > 1 {
				t.failWithTrace("duplicate event: %s", e.Message())
			}
		}
	}
}

// checkNoLostWrites checks that every acknowledged write is in its share or in a diverged snapshot,
// which preserves unreplicated writes after a failover. It also accepts the given contents.
func (t *nemesis) checkNoLostWrites(preserved ...string) {
	v := t.machines[0].process.member.View() // Any node's view is sufficient; there may be no leader right now.
	for _, share := range t.replicatedShares() {
		// Fetch the acknowledged lines before reading the replicas, because users keep writing.
		acknowledged := t.history.acknowledgedLines(share)
		kept := strings.Join(slices.Concat(t.deletedDivergedData, preserved), "")
		for row := range v.ReplicasOf(share) {
			if row.Role == cairn.RoleActive {
				data, err := t.readReplicaContents(row, "")
				if err != nil {
					t.failWithTrace("%s: %v", row.ID, err)
				}
				kept += data
			}
			for i := range v.InstancesOn(row.ID) {
				if snap := v.Snapshot(i.Snapshot); snap != nil && snap.Diverged {
					data, err := t.readReplicaContents(row, i.Snapshot)
					if err != nil {
						t.failWithTrace("%s: %v", row.ID, err)
					}
					kept += data
				}
			}
		}
		present := map[string]bool{}
		for _, text := range strings.Split(kept, "\n") {
			present[text] = true
		}
		for _, l := range acknowledged {
			if !present[l.text] {
				t.failWithTrace("lost: line %s of share %s was acknowledged on node %s in epoch %d at %s, and is nowhere", l.text, share, l.node, l.epoch, t.history.sinceStart(l.at))
				break
			}
		}
	}
}

// checkSnapshotsMatchOnReplicas checks that each snapshot is identical on all in-sync replicas and
// never changes.
func (t *nemesis) checkSnapshotsMatchOnReplicas() {
	v := t.machines[0].process.member.View()
	if t.history.snapshotContents == nil {
		t.history.snapshotContents = make(map[cairn.SnapshotID]string)
	}
	for snap := range v.Snapshots("") {
		if snap.Status != cairn.StatusAvailable || snap.Diverged {
			continue
		}
		for i := range v.InstancesOf(snap.ID) {
			data, err := t.readReplicaContents(v.Replica(i.Replica), snap.ID)
			known, had := t.history.snapshotContents[snap.ID]
			switch {
			case err != nil:
				t.failWithTrace("snapshot %s on %s: %v", snap.ID, i.Replica, err)
			case had && data != known:
				t.failWithTrace("snapshot %s differs on %s: it has %d bytes, and was known with %d", snap.ID, i.Replica, len(data), len(known))
			}
			t.history.snapshotContents[snap.ID] = data
		}
	}
}
