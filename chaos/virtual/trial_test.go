package virtual

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

const (
	trialShare = cairn.ShareID("00000000-0000-7000-8000-000000000000")
	trialSize  = 8 << 20
	trialUser  = "tester"

	// stallTime is how long a disrupted task gets before it counts as waiting.
	stallTime = scale * 10 * time.Second
	// recoveryTime exceeds the timeout of a promotion plus the actors' longest backoff.
	recoveryTime = scale * 150 * time.Second
)

// testCase is one or two requests, with an optional disruption of the first.
type testCase struct {
	layout     layout
	requests   []request
	step       string
	disruption disruption
}

type outcome struct {
	rejection error    // of the first request or its preparations
	steps     []string // declared steps that the first task has reached
	findings  []finding
}

type finding struct{ text, state string }

// trial is one run of a testCase.
type trial struct {
	*world
	testCase
	outcome
	token, offerKey string
	isForced        bool // whether forceFailover has acted
	isDetached      bool
	wasDeleted      bool           // whether a preparation has deleted the share
	tasks           []cairn.TaskID // one for each request; "" if it was rejected

	mu           sync.Mutex // guards steps and the following fields
	watched      cairn.TaskID
	victims      []*machine
	records      int
	acknowledged []string
}

func runTrial(w *world, dir string, c testCase) outcome {
	t := &trial{world: w, testCase: c}
	defer func() {
		for _, m := range w.runningMachines() {
			if m.process.dead.Load() {
				m.process = nil
			}
		}
		w.shutDown()
	}()
	if !t.startCluster(dir) || !t.createShare() || !t.prepare() {
		return t.outcome
	}
	if t.runDisrupted(); t.rejection == nil {
		t.repair()
		t.checkAfterRepair()
	}
	for _, violation := range w.history.takeViolations() {
		t.addFinding("%s", violation)
	}
	return t.outcome
}

// startCluster starts enough nodes to leave the first one without a replica.
func (t *trial) startCluster(dir string) bool {
	t.deletesBackups = slices.ContainsFunc(t.requests, func(r request) bool { return r.kind == cairn.TaskDeleteBackup })
	t.hasShareServers, t.hasMounters = t.layout.protocol == cairn.ProtocolSMB, t.layout.isOnVolume()
	if t.diskFaultPercent, t.machines = 0, t.machines[:3]; !t.bootstrapCluster() {
		return false
	}
	if t.layout.replicas == len(t.machines) {
		m := t.newMachine(len(t.machines)+1, dir)
		if !t.joinMachine(m) {
			return false
		}
		m.process, t.machines = m.startProcess(), append(t.machines, m)
	}
	t.issueAdministrator()
	response, err := t.call(`CreateToken token{name:"openstack"}`)
	t.must(err)
	t.token = response.(*pb.CreateTokenResponse).GetSecret()
	return t.waitFor("all pools exist", recoveryTime, func() bool { return len(slices.Collect(t.view().Pools())) == len(t.machines) })
}

// issueAdministrator creates trialUser.
func (w *world) issueAdministrator() {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	w.must(err)
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	w.must(err)
	_, err = w.leader().member.IssueUser(w.t.Context(), w.newCommandMeta(), trialUser, cairn.UserAdmin, "", csr, 1000*time.Hour)
	w.must(err)
}

func (w *world) must(err error) {
	if w.t.Helper(); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) leader() (p *process) {
	if !w.waitFor("a leader", recoveryTime, func() bool { p = w.findLeader(); return p != nil }) {
		w.t.FailNow()
	}
	return p
}

func (t *trial) view() *fsm.View { return t.leader().member.View() }

func (t *trial) machineOf(r *cairn.Replica) *machine {
	return t.machines[slices.IndexFunc(t.machines, func(m *machine) bool { return m.process.self == r.Node })]
}

// call calls the leader's API. See parseCall.
func (t *trial) call(format string, args ...any) (proto.Message, error) {
	method, request, err := parseCall(fmt.Sprintf(format, args...))
	t.must(err)
	ctx, cancel := context.WithTimeout(t.t.Context(), scale*30*time.Second)
	defer cancel()
	return t.leader().frontEnds().native.Invoke(ctx, server.Principal{User: trialUser, FrontEnd: "test"}, method, request)
}

func (l layout) shareType(name string) cairn.ShareType {
	kind := cairn.ShareType{
		Name: name, Format: l.format, Replication: l.replication, Snapshots: true, Clone: true, Revert: true,
		Specs: map[string]string{replica.IntervalSpec: (scale * 2 * time.Second).String()},
	}
	if l.replicas > 1 {
		kind.Failover = cairn.FailoverAuto
	}
	if l.format == cairn.FormatBlock {
		kind.Specs["multiattach"] = "true"
	}
	return kind
}

// createShare creates the types and the share, and writes the first record. A retype to "other"
// converts a volume to or from synchronous replication, and one to "tuned" needs a move.
func (t *trial) createShare() bool {
	l, other, tuned := t.layout, t.layout, t.layout.shareType("tuned")
	if l.format == cairn.FormatBlock || l.isOnVolume() {
		t.volume = &volumeHistory{}
	}
	if tuned.Specs["memory:tuned"] = "true"; l.format == cairn.FormatBlock {
		if other.replication, other.replicas = cairn.ReplicationSync, 3; l.replication == cairn.ReplicationSync {
			other.replication = cairn.ReplicationDR
		}
	}
	for _, kind := range []cairn.ShareType{l.shareType("tested"), other.shareType("other"), tuned} {
		if slices.Contains(standbyLosses, t.disruption) {
			kind.RebuildAfter, kind.Specs[cairn.SpecDefaultReplicas] = int64(stallTime), strconv.Itoa(l.replicas)
		}
		t.mustApply(&fsm.CreateType{Type: kind})
	}
	create := &fsm.CreateShare{Share: cairn.Share{
		ID: trialShare, Project: cairn.DefaultProject, Name: "data", Format: l.format, Protocol: l.protocol, Type: "tested", Size: int64(l.size()),
	}}
	for _, m := range t.machines[1:][:l.replicas] {
		create.Replicas = append(create.Replicas, fsm.Placement{ID: originalReplica(m), Pool: cairn.MakePoolID(m.process.self, "tank")})
	}
	t.machines[1].store.unmanaged["theirs"] = recordText(0) + "\n"
	commands := []fsm.Command{create}
	if t.hasShareServers {
		commands = append(networktest.Setup(t.view()), networktest.InNetwork(create))
	}
	if t.hasMounters {
		commands = []fsm.Command{&fsm.CreateFencedShare{Create: *create}}
	}
	for _, c := range commands {
		t.mustApply(c)
	}
	return t.expect("setup", t.checkSettled) && t.writeReplicated(0)
}

func originalReplica(m *machine) cairn.ReplicaID {
	return cairn.ReplicaID(fmt.Sprintf("00000000-0000-7000-8000-%012d", m.number))
}

func (t *trial) writeReplicated(record int) bool {
	t.records = record + 1
	return t.expect("setup", func() error { return t.write(trialShare, record) }) && t.expect("setup", t.checkReplicasEqual)
}

// lookUp returns the value of a variable in the request with index i.
func (t *trial) lookUp(name string, i int) string {
	s := cmp.Or(t.view().Share(trialShare), &cairn.Share{})
	values := map[string]any{
		"share": trialShare, "new": newName(i), "type": "tested", "format": t.layout.format, "protocol": t.layout.protocol,
		"size": t.layout.size(), "larger": t.layout.size() + trialSize, "smaller": t.layout.size() - trialSize/4,
		"replicas": t.layout.replicas, "standby": originalReplica(t.machines[2]), "freePool": "n1/tank", "key": t.offerKey,
		"network": s.Network, "server": cmp.Or(t.view().ShareServer(s.Server), &cairn.ShareServer{}).Name,
		"snapshot": cmp.Or(t.view().SnapshotByName(trialShare, "old"), &cairn.Snapshot{}).ID,
		"backup":   append(t.repository.listBackups(""), savedBackup{})[0].ID,
	}
	if n, isNumber := values[name].(int); isNumber {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%q", values[name])
}

func newName(i int) string { return fmt.Sprint("new", i+1) }

// send makes a call of the request with index i, and returns its task if it has one.
func (t *trial) send(call string, i int) (cairn.TaskID, error) {
	response, err := t.call("%s", os.Expand(call, func(name string) string { return t.lookUp(name, i) }))
	t.logEvent("call", "%s: %v", call, err)
	switch r := response.(type) {
	case *pb.OfferShareResponse:
		t.offerKey = r.GetKey()
	case interface{ GetTask() *pb.Task }:
		return cairn.TaskID(r.GetTask().GetId()), nil
	}
	return "", err
}

// prepare runs the preparations of all requests, and writes the second record before any "detach".
func (t *trial) prepare() bool {
	var early, late []string
	for _, r := range t.requests {
		at := slices.Index(append(slices.Clip(r.preparations), "detach"), "detach")
		early, late = append(early, r.preparations[:at]...), append(late, r.preparations[at:]...)
	}
	sendAll := func(calls []string) bool {
		for _, call := range slices.Compact(calls) {
			if call == "detach" {
				t.detach(trialShare)
				t.isDetached = t.layout.format == cairn.FormatBlock
			} else if _, err := t.send(call, 0); err != nil && len(t.requests) == 1 {
				t.rejection = err
			}
			if t.rejection != nil || !t.expect("setup", t.checkSettled) {
				return false
			}
		}
		return true
	}
	return sendAll(early) && t.writeReplicated(1) && sendAll(late)
}

// runDisrupted makes the requests under load, and checks the cluster while the disruption lasts.
func (t *trial) runDisrupted() {
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, stop := context.WithCancel(t.t.Context())
	defer stop()
	for _, m := range t.machines {
		state := m.process.member.Machine()
		defer state.Subscribe(func([]fsm.Change) { t.watchSteps(state.View(), &clients) })()
	}
	t.wasDeleted = t.view().Share(trialShare).Deleted()
	wasServed := !t.isDetached && !t.wasDeleted
	if wasServed {
		clients.Go(func() { t.keepWriting(ctx) })
	}
	clients.Go(func() { t.attendTasks(ctx) })
	for i, r := range t.requests {
		id, err := t.send(r.call, i)
		if i == 0 {
			id = cmp.Or(id, t.watchedTask()) // The disruption may have prevented the response.
			if id == "" {
				t.rejection = cmp.Or(err, fmt.Errorf("request %s: has started no task", r.name))
				return
			}
		}
		t.tasks = append(t.tasks, id)
	}
	if t.disruption == "" || t.disruption == userCancels {
		t.expect("task does not end", t.checkTasksEnded)
	} else {
		_ = poll(recoveryTime, t.checkDisruptedOrEnded) // TestOperations reports the steps that it misses.
		_ = poll(stallTime, t.checkTasksEnded)          // The task may wait.
	}
	if t.requests[0].mustSucceed {
		t.expect("task does not succeed", t.checkSucceeded)
	}
	if t.disruption == activeDies {
		t.expect("no failover", t.checkFailedOver)
	}
	if slices.Contains(standbyLosses, t.disruption) {
		t.expect("no rebuild", t.checkRebuilt)
	}
	isServed := wasServed && t.expect("not served", t.checkServedIfPossible)
	t.expect("APIs disagree", t.checkAPIsAgree)
	if t.cancelWaitingTasks() && isServed {
		t.expect("not served after the cancellation", t.checkServedIfPossible)
	}
	if wasServed && !isServed && poll(stallTime, t.checkServedIfPossible) != nil {
		t.forceFailover()
	}
}

// watchSteps records the steps of the first task, and disrupts one. It runs while a node applies the
// log, so it misses no step.
func (t *trial) watchSteps(v *fsm.View, clients *sync.WaitGroup) {
	t.mu.Lock()
	defer t.mu.Unlock()
	op := fsm.OperationOf(t.requests[0].kind)
	for task := range v.RunningTasks("") {
		if task.Kind != op.Kind || task.Parent != "" {
			continue
		}
		step := v.DescribeTask(task).Step
		i := slices.IndexFunc(op.Steps, func(name string) bool { return strings.Contains(step, name) })
		if i < 0 || slices.Contains(t.steps, op.Steps[i]) {
			continue
		}
		t.logEvent("step", "step %s", step)
		if t.watched, t.steps = task.ID, append(t.steps, op.Steps[i]); op.Steps[i] == t.step {
			t.disrupt(v, task, clients)
		}
	}
}

func (t *trial) disrupt(v *fsm.View, task *cairn.Task, clients *sync.WaitGroup) {
	active := t.machineOf(v.Replica(v.Share(cmp.Or(task.Share, trialShare)).Active))
	victim := active
	if slices.Contains(standbyLosses, t.disruption) {
		victim = t.findStandby(v, task.Share)
	}
	t.logEvent("disruption", "%s, with the active replica on %s", t.disruption, active.name)
	switch t.disruption {
	case userCancels:
		clients.Go(func() { t.cancel(task) })
	case activeDies, standbyDies:
		t.victims = []*machine{victim}
		victim.process.dead.Store(true)
		clients.Go(func() { victim.process.crash(true) })
	case standbyDiskFails:
		t.victims = []*machine{victim}
		victim.store.hasFailed.Store(true)
	case standbyIsCutOff:
		t.victims = []*machine{victim}
		t.network.changeConnectivity(func() {
			t.network.blocked[[2]string{active.name, victim.name}] = true
			t.network.blocked[[2]string{victim.name, active.name}] = true
		})
	case activeFails, othersFail:
		for _, m := range t.machines {
			if (m == active) == (t.disruption == activeFails) {
				t.victims = append(t.victims, m)
				m.store.isBroken.Store(true)
			}
		}
	}
}

func (t *trial) repair() {
	t.logEvent("repair", "the disruption ends")
	t.network.changeConnectivity(func() { clear(t.network.blocked) })
	for _, m := range t.victims {
		m.store.hasFailed.Store(false)
		if m.store.isBroken.Store(false); m.process.dead.Load() {
			m.process = m.startProcess()
		}
	}
}
