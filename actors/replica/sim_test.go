package replica

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/sim"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

var simSeed = flag.Uint64("sim.seed", 0, "run only the simulation with this seed, and print its trace")

// simulation runs users, a state machine, the runtime, the actor, a pool and an exporter on one
// thread.
type simulation struct {
	*sim.World
	*testState
	disk      *memoryDisk
	exporter  *memoryExporter
	runtime   *actors.Runtime
	faults    bool
	usersDone bool
	actions   int // Number of user actions to perform.
	count     int
	refusals  int
	// content is each replica's expected data: its last acknowledged write, or the target of a
	// later revert.
	content map[cairn.ReplicaID]string
}

func newSimulation(t testing.TB, seed uint64, actions int) *simulation {
	s := &simulation{actions: actions, disk: newMemoryDisk("memory"), faults: true, content: make(map[cairn.ReplicaID]string)}
	s.World = sim.New(seed, nil)
	if *simSeed != 0 {
		s.World = sim.New(seed, os.Stderr)
	}
	pool := &memoryPool{memoryDisk: s.disk, do: s.runStorageStep}
	s.exporter = &memoryExporter{do: s.runStorageStep, specs: make(map[drivers.ExportID]drivers.ExportSpec)}
	s.testState = newTestState(t, drivers.CapabilitiesOf(pool))
	actor := New(Config{
		Node: node1, Viewer: s.testState, Applier: s, Now: s.Now,
		Pools:     map[cairn.PoolID]drivers.Pool{poolOne: pool},
		Exporters: map[cairn.Protocol]drivers.Exporter{cairn.ProtocolWebDAV: s.exporter},
	})
	s.runtime = actors.New(actors.Config{Clock: s.World, Executor: s.World, Random: rand.NewPCG(seed, 1), Parallel: 3})
	s.runtime.Handle(cairn.KindReplica, actor)
	s.runtime.Handle(cairn.KindPool, &Sweeper{Actor: actor, Wake: s.runtime.Wake})
	dispatcher := &wake.Dispatcher{Node: node1, Machine: s.machine, Sources: []wake.Source{KeysToWake}, Wake: s.runtime.Wake}
	// Dispatch changes synchronously. Dispatcher.Run would start a goroutine, which would make the
	// simulation nondeterministic.
	s.machine.Subscribe(dispatcher.Dispatch)
	dispatcher.Dispatch(nil)
	s.Go(s.performRandomUserActions)
	return s
}

// runStorageStep performs a storage change after a random delay. It sometimes times out before or
// after the change.
func (s *simulation) runStorageStep(_ context.Context, name string, change func() error) error {
	s.Tracef("%s", name)
	s.Sleep(time.Duration(s.Random.IntN(20)) * time.Millisecond)
	if s.shouldInjectFault() {
		return fmt.Errorf("%s: timed out before the change: %w", name, cairn.ErrTimeout)
	}
	if err := change(); err != nil {
		return err
	}
	if s.shouldInjectFault() {
		return fmt.Errorf("%s: timed out after the change: %w", name, cairn.ErrTimeout)
	}
	return nil
}

func (s *simulation) shouldInjectFault() bool { return s.faults && s.Random.IntN(20) == 0 }

// Apply applies a command after a random delay. It sometimes loses the request or the response.
func (s *simulation) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	s.Sleep(time.Duration(s.Random.IntN(5)) * time.Millisecond)
	if s.shouldInjectFault() {
		return fsm.Result{}, cairn.ErrUnknownOutcome
	}
	result, err := s.testState.Apply(ctx, meta, c)
	// The command may have committed a revert, which changes the replica's expected content.
	for row := range s.View().Replicas() {
		if row.Want.Revert != "" && !row.Want.CheckOnly {
			s.content[row.ID] = s.disk.objects[row.ID].snapshots[row.Want.Revert]
		}
	}
	s.Tracef("report %d %v %x", result.Index, result.Err, s.View().Digest())
	if s.shouldInjectFault() {
		return fsm.Result{}, cairn.ErrUnknownOutcome
	}
	return result, err
}

func (s *simulation) performRandomUserActions() {
	for range s.actions {
		s.Sleep(time.Duration(s.Random.IntN(300)) * time.Millisecond)
		if s.Random.IntN(3) == 0 {
			s.writeAsClient()
			continue
		}
		c := s.randomCommand()
		err := s.tryApply(c)
		s.Tracef("user %T %v", c, err)
		if err != nil {
			s.refusals++
		}
	}
	s.usersDone, s.faults = true, false
}

// writeAsClient writes to a random share if it is exported. A revert that is already committed may
// discard the write.
func (s *simulation) writeAsClient() {
	share := s.pickShare()
	if share == nil {
		return
	}
	if _, served := s.exporter.specs[drivers.ExportID{Replica: share.Active}]; !served {
		return
	}
	object := s.disk.objects[share.Active]
	s.count++
	object.data = fmt.Sprint("write ", s.count)
	s.disk.objects[share.Active] = object
	if want := s.View().Replica(share.Active).Want; want.Revert == "" || want.CheckOnly {
		s.content[share.Active] = object.data
	}
}

func (s *simulation) pickShare() *cairn.Share {
	shares := slices.Collect(s.View().Shares(""))
	if len(shares) == 0 {
		return nil
	}
	return shares[s.Random.IntN(len(shares))]
}

// randomCommand returns a random user command, which the state machine may reject.
func (s *simulation) randomCommand() fsm.Command {
	s.count++
	id := fmt.Sprint(s.count)
	share := s.pickShare()
	if share == nil || s.Random.IntN(6) == 0 {
		return newCreateShareCommand(id)
	}
	var snapshot cairn.SnapshotID
	for snap := range s.View().SnapshotsOf(share.ID) {
		snapshot = snap.ID // The last snapshot of the iteration is the newest.
	}
	task := cairn.TaskID("task-" + id)
	switch s.Random.IntN(9) {
	case 0:
		return &fsm.DeleteShare{ID: share.ID}
	case 1:
		return &fsm.ResizeShare{ID: share.ID, Size: int64(1+s.Random.IntN(100)) * mib, Task: task}
	case 2, 3:
		return &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: cairn.SnapshotID("snap-" + id), Share: share.ID, Name: "snap-" + id}}
	case 4:
		return &fsm.DeleteSnapshot{ID: snapshot}
	case 5, 6:
		return &fsm.RevertShare{ID: share.ID, Snapshot: snapshot, Task: task}
	case 7:
		return newCreateShareCommand(id, func(c *fsm.CreateShare) { c.Share.Source = snapshot })
	}
	target := []cairn.SnapshotID{"", snapshot}[s.Random.IntN(2)]
	rule := cairn.AccessRule{ID: cairn.RuleID("rule-" + id), Share: share.ID, Snapshot: target, Kind: cairn.AccessIP, Who: "10.0.0." + id[len(id)-1:], Level: cairn.AccessRO}
	if s.Random.IntN(2) == 0 {
		return &fsm.SetAccess{Share: share.ID, Snapshot: target}
	}
	return &fsm.AllowAccess{Rule: rule}
}

// areAllRequestsComplete reports whether the users have finished and all their requests are
// complete.
func (s *simulation) areAllRequestsComplete() bool {
	if !s.usersDone || s.runtime.Stats().Running > 0 || s.runtime.Stats().Queued > 0 {
		return false
	}
	for row := range s.View().Replicas() {
		if !row.Settled() || row.Want.Presence != row.Have.Presence || s.View().Task(row.Share).Running() {
			return false
		}
		for i := range s.View().InstancesOn(row.ID) {
			if i.Want != i.Have || !i.Fault.Healthy() {
				return false
			}
		}
	}
	return true
}

// checkConsistency checks that the cluster state matches the disk and the exports.
func (s *simulation) checkConsistency() error {
	var problems []error
	report := func(format string, args ...any) { problems = append(problems, fmt.Errorf(format, args...)) }
	v := s.View()
	rows := 0
	for row := range v.Replicas() {
		rows++
		object, ok := s.disk.objects[row.ID]
		if !ok || object.Size != row.Want.Size {
			report("replica %s: object %+v, want one of %d bytes", row.ID, object.Object, row.Want.Size)
		}
		if want, written := s.content[row.ID]; written && object.data != want {
			report("replica %s holds %q, want %q", row.ID, object.data, want)
		}
		snapshots := 0
		for i := range v.InstancesOn(row.ID) {
			snapshots++
			if _, ok := object.snapshots[i.Snapshot]; !ok || i.Have != cairn.Present || v.Snapshot(i.Snapshot).Status != cairn.StatusAvailable {
				report("snapshot %s: %+v", i.Snapshot, i)
			}
		}
		if len(object.snapshots) != snapshots {
			report("replica %s: %d snapshots on disk, %d rows", row.ID, len(object.snapshots), snapshots)
		}
		spec, served := s.exporter.specs[drivers.ExportID{Replica: row.ID}]
		rules := slices.Collect(v.RulesOf(row.Share, ""))
		if !served || len(spec.Rules) != len(rules) || spec.Size != row.Want.Size {
			report("replica %s: served %t with %+v, want rules %+v", row.ID, served, spec, rules)
		}
	}
	if len(s.disk.objects) != rows {
		report("%d objects for %d replicas", len(s.disk.objects), rows)
	}
	for rule := range func(yield func(*cairn.AccessRule) bool) {
		for share := range v.Shares("") {
			for rule := range v.RulesOf(share.ID, "") {
				yield(rule)
			}
		}
	} {
		if rule.State != cairn.RuleActive {
			report("rule %s is %s", rule.ID, rule.State)
		}
	}
	return errors.Join(problems...)
}

func runSimulation(t testing.TB, seed uint64, actions int) uint64 {
	t.Helper()
	s := newSimulation(t, seed, actions)
	if !s.RunUntil(s.areAllRequestsComplete, 200_000) {
		var waiting []string
		for row := range s.View().Replicas() {
			waiting = append(waiting, fmt.Sprintf("%+v", *row))
		}
		t.Fatalf("seed %d: does not converge: %s", seed, strings.Join(waiting, "\n"))
	}
	if err := s.checkConsistency(); err != nil {
		t.Fatalf("seed %d (run again with -sim.seed=%d): %v", seed, seed, err)
	}
	return s.Hash()
}

// TestSimulationConvergesUnderRandomFaults runs users against the real runtime, actor and state
// machine, while storage and log fail at random. The system must converge, leave no object behind,
// and lose no acknowledged write.
func TestSimulationConvergesUnderRandomFaults(t *testing.T) {
	t.Parallel()
	if *simSeed != 0 {
		t.Logf("trace %x", runSimulation(t, *simSeed, 100))
		return
	}
	first := testseed.Get(t)
	t.Logf("seeds %d and the 49 after it", first)
	for i := range uint64(50) {
		runSimulation(t, first+i, 100)
	}
}

func TestSameSeedReproducesSimulationTrace(t *testing.T) {
	seed := testseed.Get(t)
	want, others := runSimulation(t, seed, 25), make(map[uint64]bool)
	for i := range uint64(100) {
		if got := runSimulation(t, seed, 25); got != want {
			t.Fatalf("run %d: trace %x, want %x", i+1, got, want)
		}
		if i%5 == 0 {
			others[runSimulation(t, seed+1+i, 25)] = true
		}
	}
	if len(others) != 20 || others[want] {
		t.Errorf("20 other seeds gave %d different traces, or the same as the first", len(others))
	}
}
