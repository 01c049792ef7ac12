package consensus

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/guard"
)

// Engine owns a node's stores, state machine and Raft instance. It runs one supervisor goroutine,
// one goroutine per instance that forwards leadership changes, and one per pending entry or
// barrier. Close waits for all of them, except those blocked on a hung disk.
type Engine struct {
	config      Config
	stores      *stores
	machine     *raftFSM
	instance    atomic.Pointer[instance]
	changed     signal // fires when the known leader changes
	terms       chan bool
	ready       atomic.Uint64 // term in which this node has committed an entry as leader, or 0
	reads       *Rounds
	queue       *proposalQueue // batches commands into log entries
	commitTimer *time.Timer    // timer that delays the broadcast of a new commit index to the other nodes
	transfer    *guard.Transfer
	rewind      *guard.Rewind
	preview     logPreview
	positionDue chan struct{} // requests an early exchange of log positions
	failed      chan error
	restarts    chan string
	abstainedAt atomic.Pointer[time.Time]
	lifetime
}

// lifetime holds the state needed to cancel the engine's goroutines and wait for them.
type lifetime struct {
	ctx            context.Context
	cancel         context.CancelFunc
	supervisorDone chan struct{}  // closed when the supervisor has exited
	running        sync.WaitGroup // tracks the engine's other background goroutines
}

// instance is one run of the Raft library, from start to shutdown.
type instance struct {
	*raft.Raft
	transport *guard.Transport
	logs      raft.LogStore
	ledger    *guard.Ledger
	notify    chan bool
	leader    chan raft.Observation
	// transfer holds a channel that is closed once Raft has resolved the latest leadership transfer
	// and all earlier ones.
	transfer atomic.Pointer[chan struct{}]
	done     chan struct{} // closed when the instance has stopped or stopping has timed out
	once     sync.Once
	err      error // error returned by the stop method
}

// Open opens or creates the stores and starts Raft. If bootstrap is set and the stores are empty,
// it becomes the initial configuration of a new cluster.
func Open(config Config, bootstrap *raft.Configuration) (*Engine, error) {
	if config.Timing == (Timing{}) {
		config.Timing = DefaultTiming()
	}
	// failpoint: set config.Timing.SnapshotEvery, config.Timing.SnapshotCheck, config.Timing.TrailingLogs = 64, time.Second, 32
	ctx, cancel := context.WithCancel(context.Background())
	e := &Engine{
		config: config, machine: &raftFSM{Machine: config.Machine},
		terms: make(chan bool), failed: make(chan error, 1), restarts: make(chan string, 1), positionDue: make(chan struct{}, 1),
		lifetime: lifetime{ctx: ctx, cancel: cancel, supervisorDone: make(chan struct{})},
	}
	e.reads = NewRounds(ctx, e.runReadIndexRound)
	e.queue = newProposalQueue(e.proposeEntry, e.batchLimits, e.scheduleCommitBroadcast)
	e.commitTimer = time.AfterFunc(commitBroadcastDelay, e.broadcastCommit)
	e.transfer = &guard.Transfer{Probe: e.probeRaftAcceptsWrites, Limit: 2 * config.Timing.Heartbeat, Interval: config.Timing.Heartbeat / 4}
	var err error
	if e.stores, err = openStores(&config, ctx.Done()); err != nil {
		cancel()
		return nil, err
	}
	e.stores.fault.changed, e.machine.stalled = e.machine.advanced.broadcast, e.LogError
	e.rewind = guard.NewRewind(config.ID, e, e.stores.stable, guard.RewindTiming{
		Answer: config.Timing.Heartbeat, Patience: 2000 * config.Timing.Heartbeat,
	}, config.Logger)
	if err := e.startRaftInstance(bootstrap); err != nil {
		cancel()
		return nil, errors.Join(err, e.stores.close())
	}
	e.running.Go(e.runPositionExchange)
	go e.superviseRaft()
	return e, nil
}

// startRaftInstance starts a new Raft instance. It restores the newest snapshot only if the state
// machine is behind that snapshot. After a restart within the process, that is the case only if
// Raft was stopped during a snapshot install.
func (e *Engine) startRaftInstance(bootstrap *raft.Configuration) error {
	i := &instance{ledger: guard.NewLedger(e.config.Clock), notify: make(chan bool, 8), leader: make(chan raft.Observation, 8), done: make(chan struct{})}
	config := e.config.raftConfig(i.notify)
	config.NoSnapshotRestoreOnStart = e.stores.snapshots.Newest().Index <= e.Applied()
	wire := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: e.config.Streams(), Logger: config.Logger, MaxPool: 4, MaxRPCsInFlight: 1, Timeout: e.config.Timing.RPC,
		MsgpackUseNewTimeFormat: true,
	})
	i.transport = guard.NewTransport(wire, e.stores.disk, e.config.Timing.DiskLimit, i.ledger, e.rewind)
	i.transport.Unfit, i.transport.IsWitness = e.checkMayStand, e.config.IsWitness
	cached, err := raft.NewLogCache(logCacheSize, e.stores.logs)
	if err != nil {
		return fmt.Errorf("raft: %w", err)
	}
	logs := &guard.Contiguous{LogStore: cached, Snapshots: e.stores.snapshots}
	i.logs = logs
	if bootstrap != nil {
		empty, err := e.stores.canBootstrap()
		if err == nil && empty {
			err = raft.BootstrapCluster(config, logs, e.stores.vote, e.stores.snapshots, i.transport, *bootstrap)
		}
		if err != nil {
			return errors.Join(fmt.Errorf("raft: %w", err), i.transport.Close())
		}
	}
	if i.Raft, err = raft.NewRaft(config, e.machine, logs, e.stores.vote, e.stores.snapshots, i.transport); err != nil {
		return errors.Join(fmt.Errorf("raft: %w", err), i.transport.Close())
	}
	i.transport.Serve(i.Raft)
	i.RegisterObserver(raft.NewObserver(i.leader, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	}))
	e.instance.Store(i)
	e.changed.broadcast()
	e.running.Go(func() { e.publishLeadershipChanges(i) })
	return nil
}

// stop shuts the instance down. After an error the instance may still be running, so its stores
// must stay open.
func (i *instance) stop(limit time.Duration) error {
	i.once.Do(func() {
		stopped := make(chan error, 1)
		go func() {
			// Wait only briefly for leadership transfers, because a stuck one may be the reason for
			// stopping.
			i.waitForLeaderTransfers(limit / 10)
			stopped <- i.Shutdown().Error()
		}()
		select {
		case i.err = <-stopped:
		case <-time.After(limit):
			i.err = fmt.Errorf("raft: has not stopped within %s; the local disk may hang: %w", limit, cairn.ErrTimeout)
		}
		close(i.done)
	})
	return i.err
}

// publishLeadershipChanges publishes the instance's leadership changes. When the instance stops, it
// reports leadership as lost.
func (e *Engine) publishLeadershipChanges(i *instance) {
	leads := false
	emit := func(now bool) {
		leads = now
		if !now {
			e.ready.Store(0)
		}
		select {
		case e.terms <- now:
		case <-e.ctx.Done():
		}
	}
	for {
		select {
		case now := <-i.notify:
			emit(now)
		case <-i.leader:
			e.changed.broadcast()
		case <-i.transport.SuccessorChanged():
			e.changed.broadcast()
		case <-i.done:
			if leads {
				emit(false)
			}
			return
		}
	}
}

// superviseRaft restarts the Raft instance when package guard detects a fault that needs a restart.
// It also triggers snapshots by command count, because Raft counts only entries and one entry can
// hold many commands to replay.
func (e *Engine) superviseRaft() {
	defer close(e.supervisorDone)
	check := time.NewTicker(e.config.Timing.SnapshotCheck)
	defer check.Stop()
	for {
		var err error
		select {
		case <-check.C:
			if e.machine.commandsSinceSnapshot() >= e.config.Timing.SnapshotEvery {
				go e.takeSnapshot(e.Raft())
			}
		case loop := <-e.stores.snapshots.Loops():
			err = e.repairConflictingLog(loop)
		case why := <-e.restarts:
			e.config.Logger.Error("raft: restarted in place", "why", why)
			err = e.restartRaft(func() error { return nil })
		case <-e.ctx.Done():
			return
		}
		if err != nil {
			e.failed <- err
			return
		}
	}
}

// takeSnapshot asks Raft for a snapshot and logs a failure. It returns at the latest when the
// instance stops.
func (e *Engine) takeSnapshot(r *raft.Raft) {
	if err := r.Snapshot().Error(); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) && !errors.Is(err, raft.ErrRaftShutdown) {
		e.config.Logger.Warn("raft: a snapshot could not be taken; the log grows until one can", "error", err)
	}
}

// restartRaft stops Raft, calls whileStopped, and starts a new instance on the same stores.
func (e *Engine) restartRaft(whileStopped func() error) error {
	if err := e.instance.Load().stop(e.config.Timing.Stop); err != nil {
		return err
	}
	if err := whileStopped(); err != nil {
		return err
	}
	return e.startRaftInstance(nil)
}

// repairConflictingLog deletes the log if it conflicts with a snapshot that the leader keeps
// resending. The log can change until Raft has stopped, so the conflict is checked again then.
func (e *Engine) repairConflictingLog(loop guard.Point) error {
	conflict, err := e.stores.snapshots.Contradicts(loop, e.stores.logs)
	if err != nil {
		return fmt.Errorf("raft log: %w", err)
	}
	if !conflict {
		e.config.Logger.Error("raft: the leader keeps resending the same snapshot, although the local log does not conflict with it; see the leader's log", "index", loop.Index)
		return nil
	}
	return e.restartRaft(func() error {
		if conflict, err := e.stores.snapshots.Contradicts(loop, e.stores.logs); err != nil || !conflict {
			return err
		}
		e.config.Logger.Error("raft: log contradicts the leader's snapshot and was dropped; the snapshot has everything", "index", loop.Index)
		return e.stores.wipeLog()
	})
}

// Terms returns a channel that receives true when this node becomes leader and false when it loses
// leadership. It never receives true twice in a row. The caller must keep receiving until Close.
func (e *Engine) Terms() <-chan bool { return e.terms }

// Failed returns a channel that receives an unrecoverable error. The node must then stop.
func (e *Engine) Failed() <-chan error { return e.failed }

// Raft returns the current Raft instance, for membership changes within one term. An in-place
// restart replaces the instance.
func (e *Engine) Raft() *raft.Raft { return e.instance.Load().Raft }

// Leading reports whether this node believes that it is the leader and has applied all entries of
// earlier terms. Only ReadIndex confirms leadership.
func (e *Engine) Leading() bool {
	ready := e.ready.Load()
	i := e.instance.Load()
	return ready != 0 && i.isLeaderIn(ready)
}

// isLeaderIn reports whether this instance is the leader in term. It also consults the transport,
// because Raft does not notice a new leader while its disk hangs.
func (i *instance) isLeaderIn(term uint64) bool {
	_, _, hasSuccessor := i.transport.Successor()
	return !hasSuccessor && i.State() == raft.Leader && i.CurrentTerm() == term
}

// Leader returns the leader that this node knows of, or "".
func (e *Engine) Leader() (raft.ServerID, raft.ServerAddress) {
	i := e.instance.Load()
	if id, address, ok := i.transport.Successor(); ok {
		return id, address
	}
	address, id := i.LeaderWithID()
	return id, address
}

// LeaderChanged returns a channel that is closed when the known leader changes or is lost.
func (e *Engine) LeaderChanged() <-chan struct{} { return e.changed.wait() }

// Servers returns the newest configuration in the log, committed or not.
func (e *Engine) Servers() []raft.Server {
	future := e.Raft().GetConfiguration() // This call reads from memory and never fails.
	return future.Configuration().Servers
}

// Voters returns the IDs of the voters in Raft's newest configuration.
func (e *Engine) Voters() []raft.ServerID {
	var voters []raft.ServerID
	for _, s := range e.Servers() {
		if s.Suffrage == raft.Voter {
			voters = append(voters, s.ID)
		}
	}
	return voters
}

// Applied returns the index of the newest log entry in this node's state.
func (e *Engine) Applied() uint64 {
	applied, _ := e.machine.appliedIndexes()
	return applied
}

// LastLog returns index and term of the newest entry in the log.
func (e *Engine) LastLog() (index, term uint64) { return lastLogPosition(e.Raft()) }

// DiskWaiting returns how long the current write to the local log has been pending.
func (e *Engine) DiskWaiting() time.Duration { return e.stores.disk.Waiting() }

// Close stops Raft and closes the stores.
func (e *Engine) Close() error {
	e.cancel()
	e.queue.close()
	<-e.supervisorDone // Wait for a restart in progress to finish.
	stopped := e.instance.Load().stop(e.config.Timing.Stop)
	e.running.Wait()
	if stopped != nil {
		return stopped // The instance may still be running, so leave its stores open.
	}
	return e.stores.close()
}
