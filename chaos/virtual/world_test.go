package virtual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/fsm"
)

// world is one simulated cluster with its clients, in one synctest bubble.
type world struct {
	t                *testing.T
	seed             uint64
	verbose          bool
	hasShareServers  bool
	hasMounters      bool // The nodes serve NFS, also from volumes.
	hasAddresses     bool // The nodes serve NFS and NBD at service addresses.
	isFrugal         bool // The nodes gossip less, and an idle leader repeats its commit index less often.
	deletesBackups   bool // The runner polls too often for long simulations.
	diskFaultPercent int  // probability that a change of a pool fails
	network          *network
	machines         []*machine
	clientSides      sync.Map        // *clientSide by the name of its machine
	shares           []cairn.ShareID // replicated shares
	roundRobinShares []cairn.ShareID // unreplicated shares, written in rotation; empty in half of the runs
	written          atomic.Int64    // number of acknowledged round-robin records
	writeBurst       chan struct{}   // triggers a burst of round-robin writes
	volume           *volumeHistory  // nil if the cluster has no synchronous volume
	repository       fakeRepository
	history          *history
	agreement        *agreement
	began            time.Time
	eventCounts      map[string]int // number of events by kind, for the summary

	mu     sync.Mutex
	random *rand.Rand
	tokens int
	trace  []string
}

// newSimulatedCluster returns an unstarted cluster of 3 or 5 machines, depending on the seed.
func newSimulatedCluster(t *testing.T, seed uint64, dir string) *world {
	w := &world{
		t: t, seed: seed, diskFaultPercent: 1, random: rand.New(rand.NewPCG(seed, 1)), network: newNetwork(rand.New(rand.NewPCG(seed, 2))),
		began: time.Now(), writeBurst: make(chan struct{}, 1), eventCounts: make(map[string]int), verbose: os.Getenv("CAIRN_VIRTUAL_VERBOSE") != "",
	}
	w.history = &history{world: w}
	w.agreement = newRaftAgreementChecker()
	for i := range []int{3, 3, 3, 5}[w.randomInt(4)] {
		w.machines = append(w.machines, w.newMachine(i+1, dir))
	}
	return w
}

func (w *world) newMachine(number int, dir string) *machine {
	name := fmt.Sprintf("n%d", number)
	m := &machine{world: w, number: number, name: name, dir: filepath.Join(dir, name), address: fmt.Sprintf("10.0.0.%d:7450", number)}
	m.store = &poolStore{objects: make(map[cairn.ReplicaID]*object), unmanaged: make(map[string]string)}
	w.clientSides.Store(name, &m.clientSide)
	return m
}

func (w *world) randomInt(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.random.IntN(n)
}

func (w *world) withProbability(percent int) bool { return w.randomInt(100) < percent }

// randomDuration returns a random duration below limit.
func (w *world) randomDuration(limit time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Duration(w.random.Int64N(int64(limit)))
}

func (w *world) newToken() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tokens++
	return fmt.Sprint("token-", w.tokens)
}

// countEvent counts an event that is too frequent for the trace.
func (w *world) countEvent(kind string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.eventCounts[kind]++
}

// logEvent adds an event to the trace that is printed on failure.
func (w *world) logEvent(kind, format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.eventCounts[kind]++
	text := fmt.Sprintf("%12s %s", time.Since(w.began).Round(time.Millisecond), fmt.Sprintf(format, args...))
	if w.trace = append(w.trace, text); len(w.trace) > 400 {
		w.trace = w.trace[100:]
	}
	if w.verbose {
		w.t.Log(text)
	}
}

// failWithTrace fails the test and prints the cluster's state, trace and logs. It must be called on
// the test goroutine.
func (w *world) failWithTrace(format string, args ...any) {
	w.t.Helper()
	w.mu.Lock()
	trace := strings.Join(w.trace, "\n")
	w.mu.Unlock()
	var logs strings.Builder
	for _, m := range w.machines {
		fmt.Fprintf(&logs, "log of %s:\n%s", m.name, &m.log)
	}
	w.t.Errorf("seed %d: %s\n%s\nhistory:\n%s\n%s", w.seed, fmt.Sprintf(format, args...), w.describeNodes(), trace, &logs)
}

func (w *world) describeNodes() string {
	var b strings.Builder
	for _, m := range w.machines {
		p := m.process
		if p == nil {
			fmt.Fprintf(&b, "%s: down\n", m.name)
			continue
		}
		status := p.member.Status()
		fmt.Fprintf(&b, "%s (%s): leads %v, leader %s, term %d, applied %d, state %d %016x, lease %s\n",
			m.name, p.self, p.member.IsLeader(), status.Leader, status.Term, status.Applied, p.member.View().Index(), p.member.View().Digest(), status.Lease)
		if set := p.member.View().MirrorSet(volumeID); set != nil {
			fmt.Fprintf(&b, "   mirrors %+v\n", *set)
		}
		for c := range p.member.View().Conditions() {
			fmt.Fprintf(&b, "   condition: %s\n", c.Message)
		}
		for row := range p.member.View().ReplicasOn(p.self) {
			fmt.Fprintf(&b, "   %s %s %s epoch %d generation %d want %+v have %+v\n      %+v\n", row.ID, row.Role, row.State, row.Epoch, row.Generation, row.Want, row.Have, p.actor.SyncStates(context.Background(), []cairn.ReplicaID{row.ID}))
			for _, status := range p.actor.MirrorStatus(row.ID) {
				fmt.Fprintf(&b, "      mirror %+v\n", status)
			}
			for i := range p.member.View().InstancesOn(row.ID) {
				if i.Have != i.Want {
					fmt.Fprintf(&b, "      snapshot %+v\n", *i)
				}
			}
		}
	}
	return b.String()
}

// runningMachines returns the machines that have a process.
func (w *world) runningMachines() (running []*machine) {
	for _, m := range w.machines {
		if m.process != nil {
			running = append(running, m)
		}
	}
	return running
}

// findLeader returns a process that considers itself the leader, or nil.
func (w *world) findLeader() *process {
	for _, m := range w.runningMachines() {
		if m.process.member.IsLeader() && !m.process.dead.Load() {
			return m.process
		}
	}
	return nil
}

// waitFor polls until condition is true. After timeout it fails the test and returns false.
func (w *world) waitFor(what string, timeout time.Duration, condition func() bool) bool {
	w.t.Helper()
	for begin := time.Now(); !condition(); {
		if time.Since(begin) > timeout {
			w.failWithTrace("not within %s: %s", timeout, what)
			return false
		}
		time.Sleep(scale * 100 * time.Millisecond)
	}
	return true
}

// bootstrapCluster initializes the cluster on the first machine and joins the others with tokens,
// as an operator would.
func (w *world) bootstrapCluster() bool {
	first := w.machines[0]
	if _, err := cluster.Init(cluster.InitConfig{DataDir: first.dir, NodeName: first.name, ClusterName: "virtual", Hosts: []string{"10.0.0.1"}}); err != nil {
		w.t.Fatal(err)
	}
	first.process = first.startProcess()
	for _, m := range w.machines[1:] {
		if !w.joinMachine(m) {
			return false
		}
		m.process = m.startProcess()
	}
	return w.waitForVoters()
}

// joinMachine joins a machine to the cluster without starting it.
func (w *world) joinMachine(m *machine) bool { return w.joinWithToken(m, (*cluster.Node).CreateToken) }

type createTokenFunc func(*cluster.Node, context.Context, fsm.Meta, string, time.Duration) (string, cairn.NodeID, error)

func (w *world) joinWithToken(m *machine, createToken createTokenFunc) bool {
	return w.waitFor("a node joins", scale*time.Minute, func() bool {
		p := w.findLeader()
		if p == nil {
			return false
		}
		ctx, cancel := context.WithTimeout(w.t.Context(), scale*time.Minute)
		defer cancel()
		token, _, err := createToken(p.member, ctx, w.newCommandMeta(), m.name, 0)
		if err != nil {
			return false
		}
		_, err = cluster.Join(ctx, cluster.JoinConfig{DataDir: m.dir, Token: token, Hosts: []string{"10.0.0.1"}, Dial: m.dial, IsWitness: m.isWitness})
		if err != nil && !errors.Is(err, cairn.ErrUnavailable) {
			w.t.Fatal(err)
		}
		return err == nil
	})
}

func (w *world) waitForVoters() bool {
	return w.waitFor("all vote", scale*time.Minute, func() bool {
		p := w.findLeader()
		if p == nil {
			return false
		}
		votes := 0
		for _, member := range p.member.Status().Members {
			if member.Votes && member.Node.State == cairn.NodeUp {
				votes++
			}
		}
		storage := slices.DeleteFunc(slices.Clone(w.machines), func(m *machine) bool { return m.isWitness })
		return votes == min(len(w.machines), 5) && len(slices.Collect(p.member.View().Pools())) >= len(storage)
	})
}

func (w *world) newCommandMeta() fsm.Meta {
	return fsm.Meta{At: time.Now().UnixNano(), Actor: "user/test"}
}

func (w *world) createShareType() {
	w.mustApply(&fsm.CreateType{Type: cairn.ShareType{
		Name: "ha", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto,
		Snapshots: true, Revert: true, Specs: map[string]string{replica.IntervalSpec: (scale * 10 * time.Second).String()},
	}})
}

// newCreateShareCommand allocates a share name and returns the command that creates the share with
// replicas on the given machines.
func (w *world) newCreateShareCommand(hosts ...*machine) *fsm.CreateShare {
	share := cairn.ShareID(fmt.Sprint("s", len(w.shares)+1))
	create := &fsm.CreateShare{Share: cairn.Share{
		ID: share, Project: cairn.DefaultProject, Name: string(share), Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "ha", Size: 1 << 30,
	}}
	for i, host := range hosts {
		create.Replicas = append(create.Replicas, fsm.Placement{
			ID: cairn.ReplicaID(fmt.Sprintf("%s-r%d", share, i+1)), Pool: cairn.MakePoolID(host.process.self, "tank"),
		})
	}
	w.shares = append(w.shares, share)
	return create
}

// createShares creates one to three shares with two or three replicas each, and their groups and
// backup plans.
func (w *world) createShares() bool {
	w.createShareType()
	for range 1 + w.randomInt(3) {
		var hosts []*machine
		for _, i := range w.randomPermutation(len(w.machines))[:2+w.randomInt(2)] {
			hosts = append(hosts, w.machines[i])
		}
		w.mustApply(w.newCreateShareCommand(hosts...))
	}
	w.createGroups()
	for _, share := range slices.Concat(w.shares, w.roundRobinShares) {
		w.mustApply(&fsm.PlanBackups{Share: share, Plan: hourlyBackup})
	}
	return w.waitFor("all shares are in sync", scale*time.Minute, w.isHealthy)
}

func (w *world) randomPermutation(n int) []int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.random.Perm(n)
}

// mustApply applies a command through the leader and fails the test if it is rejected. Retries may
// apply the command twice.
func (w *world) mustApply(c fsm.Command) {
	w.t.Helper()
	w.waitFor(fmt.Sprintf("%T", c), scale*time.Minute, func() bool {
		p := w.findLeader()
		if p == nil {
			return false
		}
		result, err := p.member.Apply(w.t.Context(), w.newCommandMeta(), c)
		if err == nil && result.Err != nil && !errors.Is(result.Err, cairn.ErrUnavailable) {
			w.t.Fatalf("%T: %v", c, result.Err)
		}
		return err == nil
	})
}

// isHealthy reports whether every share is served, all standbys are in sync, and every machine has
// a valid lease.
func (w *world) isHealthy() bool {
	p := w.findLeader()
	if p == nil {
		return false
	}
	v := p.member.View()
	for _, share := range slices.Concat(w.replicatedShares(), w.roundRobinShares) {
		row := v.Share(share)
		if row == nil || row.Status != cairn.StatusAvailable || v.Task(share).Running() || v.Move(share).Running() || !row.Fault.Healthy() {
			return false
		}
		for r := range v.ReplicasOf(share) {
			if !r.Settled() || !r.Have.Fault.Healthy() || r.Role == cairn.RoleStandby && !hasCaughtUp(v, r) {
				return false
			}
		}
		if _, served := w.findServingProcess(share); !served {
			return false
		}
	}
	return !slices.ContainsFunc(w.machines, func(m *machine) bool { return m.process == nil || !m.process.member.LeaseValid() })
}

// hasCaughtUp reports whether a standby is in sync. No snapshot waits for a volume's asynchronous
// standby, so that one must also have received them all.
func hasCaughtUp(v *fsm.View, r *cairn.Replica) bool {
	isPending := func(i *cairn.SnapshotInstance) bool { return i.Have != i.Want }
	return r.DisplayState() == cairn.ReplicaInSync && (!r.IsAsync || !slices.ContainsFunc(slices.Collect(v.InstancesOn(r.ID)), isPending))
}

func (w *world) findServingProcess(share cairn.ShareID) (*process, bool) {
	for _, m := range w.runningMachines() {
		if _, ok := m.process.exporter.writableExport(share); ok || share == volumeID && m.process.servesVolume() {
			return m.process, true
		}
	}
	return nil, false
}
