package mirror

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// setup configures a world.
type setup struct {
	seed        uint64
	minCopies   int
	initialSize int64
	units
	// syncInterval, if not 0, adds an asynchronous standby on a fourth node.
	syncInterval time.Duration
	// hasSums is set once replicas get checksums, and isUpgraded if that happens among the faults.
	hasSums, isUpgraded bool
	// lacksRecords is set while replicas with checksums record no changes.
	lacksRecords     bool
	hasLog           bool // whether replicas that record changes have a write log
	hasDamage        bool // whether disks change silently
	hidesHoles       bool
	storedTwice      block.Ranges // what the pools report that no two versions share
	expectsViolation bool
	callsPerFault    int // on average
	sumCacheSize     int64
	// scrubPause delays each step of a scrub, and of the confirmation of sums.
	scrubPause time.Duration
	// These are the usual upper limits of the time that a call takes.
	diskDelay, netDelay, raftDelay time.Duration
}

// world runs the engine on three simulated nodes, inside a synctest bubble. One mutex guards all of
// it, and is taken before any of the engine's. Methods expect it to be locked, unless they wait.
type world struct {
	setup
	t     *testing.T
	ctx   context.Context
	end   context.CancelFunc
	tasks sync.WaitGroup
	began time.Time

	mu       sync.Mutex
	rng      *rand.Rand
	nodes    []*node
	counts   map[string]int
	onCall   func(*node) // may inject a fault at a call of the engine
	restored *node       // may take over for the cluster, although its disk is an earlier image
	recorded []recordedVersion
	clusterState
	history
	damageLog

	logMu sync.Mutex
	log   []string
	trace *xxhash.Digest // of the log, the calls and the messages

	retainsCutOffPrimary bool // as the policy does beyond its budget, or with manual failover
}

// node is a machine with one replica.
type node struct {
	disk
	id                                     cairn.ReplicaID
	index, boots                           int
	running                                *process // nil while there is none
	isUp, isMember, isEligible, wasEjected bool
	isAsync                                bool
	stallsUntil                            [4]time.Time  // for data to each node
	isolatedUntil                          time.Time     // from the cluster's leader
	bandwidth                              int           // bytes per second that the node receives, or 0 for any
	latency                                time.Duration // is added to the time of each message to the node
	maxFrame                               int           // if not 0, a larger message from the node stalls its connection
}

// process is one run of a node's server. It is the engine's Cluster and Host. Once it is dead, its
// calls have no effect.
type process struct {
	*world
	*node
	ctx                         context.Context
	cancel                      context.CancelFunc
	isDead                      bool
	conns                       []*simConn
	replica                     *Replica
	primary                     *Primary
	summed                      *checksum.Device // of the replica that was opened last
	acting                      semaphore        // held while the replica gets checksums or is closed
	isLeading, hasNewCheckpoint bool

	stopLeading context.CancelFunc
}

const mirroredNodes = 3

var errDead = errors.New("the process has ended")

// newWorld starts three empty replicas. The caller must call close.
func newWorld(t *testing.T, s setup) *world {
	w := &world{setup: s, t: t, began: time.Now(), rng: rand.New(rand.NewPCG(s.seed, 1)), counts: map[string]int{}}
	w.trace = xxhash.New()
	w.ctx, w.end = context.WithCancel(t.Context())
	w.available, w.changed, w.wantedSize = map[cairn.SnapshotID]bool{}, make(chan struct{}), s.initialSize
	w.history = newHistory(s.initialSize)
	w.wasDamaged, w.wasLost, w.isExcused = map[int]bool{}, map[int]bool{}, map[int]bool{}
	ids := []cairn.ReplicaID{"a", "b", "c"}
	if s.syncInterval != 0 {
		ids = append(ids, "d")
	}
	for i, id := range ids {
		n := &node{id: id, index: i, isUp: true, isMember: i == 0, isAsync: i == mirroredNodes}
		w.formatDisk(n)
		w.nodes = append(w.nodes, n)
	}
	defer w.lock()()
	w.active = w.nodes[0]
	for _, n := range w.nodes {
		w.start(n)
	}
	return w
}

// formatDisk gives a stopped node an empty replica. The world is not locked.
func (w *world) formatDisk(n *node) {
	w.mu.Lock()
	n.diskContents = diskContents{snapshots: map[cairn.SnapshotID]sectors{}, sumSnapshots: map[cairn.SnapshotID]sumSnapshot{}}
	n.unreadable = map[int]bool{}
	n.grow(w.initialSize)
	w.mu.Unlock()
	if err := Format(simFile{&process{world: w, node: n, ctx: w.ctx}}); err != nil {
		w.t.Error(err)
	}
}

// close ends all goroutines, and prints the events if the test has failed.
func (w *world) close() {
	w.end()
	w.mu.Lock()
	for _, n := range w.nodes {
		w.kill(n)
	}
	w.mu.Unlock()
	w.tasks.Wait()
	time.Sleep(time.Hour) // The engine's goroutines may be in a delay.
	w.logMu.Lock()
	defer w.logMu.Unlock()
	if w.t.Failed() {
		w.t.Logf("%+v\n%s", w.setup, strings.Join(w.log, "\n"))
	}
}

func (w *world) lock() (unlock func()) {
	w.mu.Lock()
	return w.mu.Unlock
}

func (w *world) logf(format string, args ...any) {
	w.logMu.Lock()
	defer w.logMu.Unlock()
	if w.ctx.Err() == nil {
		w.log = append(w.log, fmt.Sprintf("%11.6f ", time.Since(w.began).Seconds())+fmt.Sprintf(format, args...))
		w.trace.WriteString(w.log[len(w.log)-1])
	}
}

// record adds an event that is too frequent for the log to the trace.
func (p *process) record(data []byte) {
	p.logMu.Lock()
	defer p.logMu.Unlock()
	p.trace.Write(binary.BigEndian.AppendUint64(make([]byte, 0, 8), uint64(time.Since(p.began))))
	p.trace.WriteString(string(p.id))
	p.trace.Write(data)
}

// failf reports the first violation, and ends the history.
func (w *world) failf(format string, args ...any) {
	if w.ctx.Err() == nil {
		w.logf(format, args...)
		w.t.Errorf("seed %d: "+format, append([]any{w.seed}, args...)...)
		w.end()
	}
}

// Write adds a line of the engine's log.
func (p *process) Write(line []byte) (int, error) {
	if _, text, _ := strings.Cut(string(line), "msg="); p.ctx.Err() == nil {
		p.logf("%s: %s", p.id, strings.TrimSpace(text))
	}
	return len(line), nil
}

func (w *world) nodeOf(id cairn.ReplicaID) *node { return w.nodes[id[0]-'a'] }

// randomDelay is usually below limit, and sometimes 30 times longer while there are faults.
func (w *world) randomDelay(limit time.Duration) time.Duration {
	if w.onCall != nil && w.rng.IntN(20) == 0 {
		limit *= 30
	}
	return 1 + time.Duration(w.rng.Int64N(int64(limit)))
}

// randomDuration is spread over all scales at which the engine acts.
func (w *world) randomDuration() time.Duration {
	limits := [...]time.Duration{5 * time.Millisecond, 100 * time.Millisecond, time.Second, 4 * time.Second, 15 * time.Second, 80 * time.Second}
	return 1 + time.Duration(w.rng.Int64N(int64(limits[w.rng.IntN(len(limits))])))
}

func (w *world) sleepUnlocked(ctx context.Context, d time.Duration) bool {
	w.mu.Unlock()
	defer w.mu.Lock()
	return sleep(ctx, d)
}

// awaitChange unlocks the world until the cluster's state changes.
func (w *world) awaitChange(ctx context.Context) bool {
	changed := w.changed
	w.mu.Unlock()
	defer w.mu.Lock()
	select {
	case <-changed:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// after calls f with the world locked, unless the history ends first.
func (w *world) after(d time.Duration, f func()) {
	w.tasks.Go(func() {
		sleep(w.ctx, d)
		defer w.lock()()
		if w.ctx.Err() == nil {
			f()
		}
	})
}

// delay is the time that a call takes. Faults strike here, so most hit something in progress.
func (p *process) delay(limit time.Duration) {
	p.mu.Lock()
	if p.onCall != nil && !p.isDead {
		p.onCall(p.node)
	}
	d := p.randomDelay(limit)
	p.record(nil)
	p.mu.Unlock()
	time.Sleep(d)
}

func (w *world) start(n *node) {
	if n.running != nil || w.ctx.Err() != nil {
		return
	}
	w.logf("%s: starts", n.id)
	p := &process{world: w, node: n, acting: newSemaphore()}
	p.ctx, p.cancel = context.WithCancel(w.ctx)
	n.running = p
	w.tasks.Go(p.run)
}

// kill ends a node's process, and leaves its page cache.
func (w *world) kill(n *node) {
	// No program can know of a failed sync that its predecessor was told of and did not record.
	if n.hasUnrecordedFailure {
		w.cutPower(n)
	}
	p := n.running
	if p == nil {
		return
	}
	w.logf("%s: ends", n.id)
	p.isDead, n.running = true, nil
	p.cancel()
	for _, c := range slices.Clone(p.conns) {
		c.other.cut(w.randomDelay(w.netDelay)) // The process may not have sent everything.
		c.closeLocked()
	}
}

// cutPower ends a node's process and loses its page cache. Its peers notice that late.
func (w *world) cutPower(n *node) {
	w.logf("%s: loses power", n.id)
	if n.running != nil {
		for _, c := range n.running.conns {
			c.other.cut(w.randomDuration())
		}
	}
	n.boots, n.hasUnrecordedFailure = n.boots+1, false
	n.data.loseSome(w.rng)
	n.data.dropCache()
	w.loseSomeMetadata(n)
	n.metadata.dropCache()
	n.sums.loseSome(w.rng)
	n.sums.dropCache()
	if len(n.writeLog.cache) > 0 {
		n.writeLog.loseSome(w.rng)
		n.writeLog.dropCache()
		w.counts["logged blocks at power failures"] += len(n.writeLog.durable().Sums)
	}
	w.checkDurableSums(n)
	w.kill(n)
}

// remount ends a node's process and loses its pool's page cache, without a reboot.
func (w *world) remount(n *node) {
	w.cutPower(n)
	n.boots, n.mounts = n.boots-1, n.mounts+1
}

// shutDown closes a node's replica and switches the machine off. It unlocks the world meanwhile.
func (w *world) shutDown(n *node) {
	p := n.running
	if p == nil || p.replica == nil {
		return
	}
	w.logf("%s: shuts down", n.id)
	replica := p.replica
	w.mu.Unlock()
	defer p.acting.lock()()
	_ = replica.Close(p.ctx) // It fails only if the process is killed meanwhile.
	w.mu.Lock()
	if !p.isDead {
		w.cutPower(n)
	}
}

func (p *process) FindMirror(cairn.ReplicaID) *Replica {
	defer p.lock()()
	return p.replica
}

// run is the server: it opens the replica, and leads while the replica is active.
func (p *process) run() {
	defer p.lock()()
	for p.ctx.Err() == nil {
		switch {
		case p.replica == nil:
			p.open()
		case p.active != p.node:
			p.awaitChange(p.ctx)
		case p.mustRevert:
			p.revertLocally()
		default:
			p.lead()
			p.sleepUnlocked(p.ctx, p.randomDelay(200*time.Millisecond))
		}
	}
}

// newConfig describes the node's storage, without its sums and its log.
func (p *process) newConfig() Config {
	return Config{
		Store: simStore{p}, Metadata: simFile{p}, Boot: fmt.Sprint("boot-", p.boots), units: p.units,
		Cache: 1 + p.mounts, File: fmt.Sprint("file-", p.copies), Loss: simLossFlag{p}, Logger: slog.New(slog.NewTextHandler(p, nil)),
		SumCache: checksum.NewCache(p.sumCacheSize), Report: p.checkFinding, IsRewritten: p.needsRescan && p.active == p.node,
	}
}

func (p *process) open() {
	cfg := p.newConfig()
	if p.scrubPause > 0 {
		cfg.PaceScrub = func(ctx context.Context, _ int) error { sleep(ctx, p.scrubPause); return ctx.Err() }
	}
	var replica *Replica
	cfg.Failed = func() {
		if replica == nil {
			p.failf("%s: an invariant is broken while the replica opens", p.id)
			return
		}
		if err := replica.Violation(); err != nil && !p.expectsViolation {
			p.failf("%s: %v", p.id, err)
		}
	}
	if len(p.sums.cache) > 0 {
		cfg.Sums = simSums{p}
	}
	if len(p.writeLog.cache) > 0 && p.onCall != nil && p.rng.IntN(8) == 0 {
		p.replayOffline(false)
	}
	if len(p.writeLog.cache) > 0 {
		cfg.Log = simLog{p}
	}
	p.mu.Unlock()
	replica, err := Open(cfg)
	p.mu.Lock()
	if p.replica = replica; err != nil {
		p.sleepUnlocked(p.ctx, time.Second)
		return
	}
	p.summed = replica.data
	p.enableChecksums()
}

// revertLocally replaces the data while the replica is closed.
func (p *process) revertLocally() {
	replica, id, term := p.replica, p.revertTo, p.term
	p.replica = nil
	p.mu.Unlock()
	defer p.acting.lock()()
	err := replica.Close(p.ctx)
	if err == nil {
		err = Rewrite(simFile{p}, func() (bool, error) { return p.revertFiles(id) })
	}
	if p.mu.Lock(); p.isDead {
		return
	}
	p.mustRevert = p.mustRevert && (err != nil || p.term != term)
	if p.hasUnrecordedFailure {
		p.kill(p.node)
		p.start(p.node)
	}
}

func (p *process) lead() {
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	replica := p.replica
	p.isLeading, p.stopLeading = true, cancel
	p.mu.Unlock()
	err := replica.Lead(ctx, p, func(primary *Primary) {
		defer p.lock()()
		if p.isDead {
			return
		}
		p.primary = primary
		p.recordStart(p.node, primary)
		p.tasks.Go(func() { p.passUpdates(ctx, primary) })
		p.tasks.Go(func() { p.reconcile(ctx, primary) })
		p.publish()
	})
	p.mu.Lock()
	p.primary, p.isLeading = nil, false
	if !p.isDead {
		p.logf("%s: stops leading: %v", p.id, err)
	}
}

// passUpdates passes states of the set in order, but late.
func (p *process) passUpdates(ctx context.Context, primary *Primary) {
	defer p.lock()()
	for {
		set, changed := p.setFor(p.node), p.changed
		if !p.sleepUnlocked(ctx, max(p.randomDelay(p.raftDelay), time.Until(p.isolatedUntil))) {
			return
		}
		primary.Update(set)
		if changed == p.changed && !p.awaitChange(ctx) {
			return
		}
	}
}

// reconcile takes the wanted snapshots and extends the volume.
func (p *process) reconcile(ctx context.Context, primary *Primary) {
	defer p.lock()()
	lastSync := time.Now()
	for ctx.Err() == nil {
		isMissing := func(id cairn.SnapshotID) bool { return p.snapshots[id] == nil }
		primary.SetSnapshots(slices.DeleteFunc(slices.Clone(p.wantedSnapshots), isMissing))
		missing, size := slices.IndexFunc(p.wantedSnapshots, isMissing), p.wantedSize
		if p.active != p.node || primary.term < p.firstLeased || missing < 0 && size == p.servedSize {
			p.maintainSyncPoints(ctx, primary, &lastSync)
			continue
		}
		// The calls wait while members are missing, and those may need SetSnapshots to catch up.
		call, cancel := context.WithTimeout(ctx, 5*time.Second)
		var err error
		if missing >= 0 {
			id := p.wantedSnapshots[missing]
			p.mu.Unlock()
			err = primary.Snapshot(call, id)
			p.mu.Lock()
		} else {
			p.mu.Unlock()
			err = primary.Grow(call, size)
			if p.mu.Lock(); err == nil && !p.isDead {
				p.recordSize(size)
			}
		}
		if cancel(); err != nil {
			p.sleepUnlocked(ctx, time.Second)
		}
	}
}
