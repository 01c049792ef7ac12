package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	faultsPerHistory = 40
	maxSimulatedSize = 8 * blockSize
)

func (w *world) runHistory() {
	faults, remaining := w.randomFaults(), faultsPerHistory
	if w.hasDamage {
		faults = append(faults, w.damageFaults()...)
	}
	upgradeAt := 1 + w.rng.IntN(faultsPerHistory)
	inject := func(n *node) {
		if w.isUpgraded && remaining == upgradeAt {
			w.upgrade(w.randomDuration)
		}
		if remaining > 0 {
			remaining--
			faults[w.rng.IntN(len(faults))](n)
		}
	}
	w.onCall = func(n *node) {
		if w.rng.IntN(w.callsPerFault) != 0 {
			return
		}
		if w.rng.IntN(2) == 0 {
			n = w.randomNode()
		}
		inject(n)
	}
	ctx, stopHosts := context.WithCancel(w.ctx)
	defer stopHosts()
	var hosts sync.WaitGroup
	for range 1 + w.rng.IntN(3) {
		hosts.Go(func() { w.runHost(ctx) })
	}
	hosts.Go(func() { w.runScrubs(ctx) })
	for remaining > 0 && w.sleepUnlocked(w.ctx, 4*w.randomDuration()) {
		inject(w.randomNode())
	}
	w.onCall = nil
	w.logf("faults end")
	for _, n := range w.nodes {
		clear(n.unreadable)
		n.failures, n.syncErrors, n.sumSyncErrors, n.syncTime = 0, 0, 0, 0
	}
	stopHosts()
	w.mu.Unlock()
	hosts.Wait()
	w.mu.Lock()
	w.sleepUnlocked(w.ctx, 3*time.Minute) // All faults have a shorter duration.
	if w.hasDamage || len(w.wasDamaged) > 0 {
		w.healDamage()
	}
	w.checkAtRest()
}

func (w *world) randomNode() *node { return w.nodes[w.rng.IntN(len(w.nodes))] }

func (w *world) randomTime() time.Time { return time.Now().Add(w.randomDuration()) }

// randomFaults returns a random selection of faults and operations. A history with few kinds
// reaches states that the other kinds would destroy.
func (w *world) randomFaults() (selected []func(*node)) {
	images := map[*node]*diskContents{}
	restart := func(n *node) {
		w.after(w.randomDuration(), func() { w.start(n) })
		if w.rng.IntN(2) == 0 {
			w.expireLease(n)
		}
	}
	cutPower := func(n *node) { w.cutPower(n); restart(n) }
	withSnapshot := func(f func(cairn.SnapshotID)) func(*node) {
		return func(*node) {
			if len(w.wantedSnapshots) > 0 {
				f(w.wantedSnapshots[w.rng.IntN(len(w.wantedSnapshots))])
			}
		}
	}
	all := []func(*node){
		func(n *node) { w.kill(n); restart(n) },
		func(*node) { w.kill(w.active); w.start(w.active) },
		cutPower,
		func(*node) { cutPower(w.active) },
		func(*node) { cutPower(w.nodes[0]); cutPower(w.nodes[1]); cutPower(w.nodes[2]) },
		func(n *node) {
			w.after(0, func() {
				w.shutDown(n)
				images[n] = n.image()
				restart(n)
			})
		},
		func(n *node) { w.cutPower(n); w.restoreImage(n, images); restart(n) },
		func(n *node) {
			w.logf("%s: loses its metadata", n.id)
			cutPower(n)
			n.metadata = medium[[headerSize]byte]{}
		},
		w.damageRecord,
		w.expireLease,
		func(*node) { w.expireLease(w.active) },
		w.breakConnection,
		func(n *node) { w.breakConnection(n); n.isolatedUntil = w.randomTime() },
		func(n *node) { n.stallsUntil[w.randomNode().index] = w.randomTime() },
		func(n *node) { n.isolatedUntil = w.randomTime() },
		func(*node) { w.active.isolatedUntil = w.randomTime() },
		func(n *node) { n.hangsUntil = w.randomTime() },
		func(n *node) { n.fullUntil = w.randomTime() },
		func(n *node) { n.failures = 1 + w.rng.IntN(2) },
		func(n *node) { n.syncErrors = 1 },
		func(n *node) { n.sumSyncErrors = 1 },
		func(n *node) { n.syncTime = w.randomDelay(400*time.Millisecond) % time.Second },
		func(n *node) {
			sector := w.rng.IntN(len(n.data.cache))
			w.logf("%s: sector %d becomes unreadable", n.id, sector)
			n.unreadable[sector] = true
		},
		func(*node) { w.requestSnapshot() },
		func(*node) { w.requestSnapshot() },
		withSnapshot(w.deleteSnapshot),
		withSnapshot(w.revert),
		func(*node) { w.wantedSize = min(w.wantedSize+sectorSize, maxSimulatedSize); w.publish() },
	}
	w.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:3+w.rng.IntN(len(all)-2)]
}

func (w *world) requestSnapshot() cairn.SnapshotID {
	id := cairn.SnapshotID(fmt.Sprint("s", w.tick()))
	w.wantedSnapshots = append(w.wantedSnapshots, id)
	w.publish()
	return id
}

// expireLease marks a node down for some time. Its process may continue, and learn of that late.
func (w *world) expireLease(n *node) {
	w.markDown(n)
	if w.rng.IntN(2) == 0 {
		n.isolatedUntil = w.randomTime()
	}
	w.after(w.randomDuration(), func() { n.isUp = true; w.publish() })
	for range 3 {
		w.after(w.randomDuration()/8, func() { w.failOver(w.randomNode()) })
	}
}

func (w *world) breakConnection(n *node) {
	if n.running != nil && len(n.running.conns) > 0 {
		c := n.running.conns[w.rng.IntN(len(n.running.conns))]
		w.logf("%s: loses a connection to %s", n.id, c.other.owner.id)
		c.cut(w.randomDelay(w.netDelay))
		c.other.cut(w.randomDuration())
	}
}

// restoreImage replaces the disk of a stopped node with an older image, or takes one. A replica
// that can take over is spared, because nothing protects against the loss of a last copy.
func (w *world) restoreImage(n *node, images map[*node]*diskContents) {
	isJoining := false
	if p := w.active.running; p != nil && p.primary != nil {
		isJoining = slices.ContainsFunc(p.primary.Status(), func(s MirrorStatus) bool { return s.Replica == n.id && s.IsCatchingUp })
	}
	if images[n] == nil || n.canTakeOver() || isJoining {
		images[n] = n.image()
		return
	}
	w.logf("%s: is restored from an image", n.id)
	w.counts["restores"]++
	n.diskContents = *images[n].image()
	n.grow(0)
	w.commit() // This rejects an admission that is still on its way.
}

// runHost sends bursts of requests, and repeats each until it succeeds or the host gives up.
func (w *world) runHost(ctx context.Context) {
	defer w.lock()()
	var previous *process
	mix := []requestKind{hostReadSnapshot, hostRead, hostRead, hostRead, hostFlush, hostZero, hostWrite, hostWrite, hostWrite, hostWrite}
	for ctx.Err() == nil {
		total := len(w.versions)
		first := w.rng.IntN(total)
		count, kind := 1+w.rng.IntN(min(3, total-first)), mix[w.rng.IntN(len(mix))]
		if kind == hostRead && w.rng.IntN(3) == 0 {
			first, count = 0, total
		}
		call, cancel := context.WithTimeout(ctx, 8*w.randomDuration())
		for call.Err() == nil {
			// A host may stay with an old primary.
			if previous == nil || previous.primary == nil || previous.isDead || w.rng.IntN(4) == 0 {
				previous = w.active.running
			}
			if previous == nil || previous.primary == nil {
				w.awaitChange(call)
			} else if err := previous.newRequest(first, count).perform(call, kind); err == nil || errors.Is(err, cairn.ErrCorrupt) {
				break
			} else {
				w.sleepUnlocked(call, w.randomDuration()/4)
			}
		}
		cancel()
		pause := w.randomDelay(w.netDelay)
		if w.rng.IntN(4) == 0 {
			pause = w.randomDuration()
		}
		w.sleepUnlocked(ctx, pause)
	}
}

func (p *process) newRequest(first, count int) *request {
	p.primary.mu.Lock()
	defer p.primary.mu.Unlock()
	return &request{process: p, primary: p.primary, started: p.tick(), knownVersion: p.primary.set.Version, first: first, count: count}
}

func (r *request) bytes() drivers.Range {
	return drivers.Range{Start: int64(r.first) * sectorSize, End: int64(r.first+r.count) * sectorSize}
}

type requestKind int

const (
	hostRead requestKind = iota
	hostReadSnapshot
	hostWrite
	hostZero
	hostFlush
)

func (r *request) perform(ctx context.Context, kind requestKind) error {
	switch kind {
	case hostRead:
		return r.read(ctx)
	case hostReadSnapshot:
		if len(r.wantedSnapshots) > 0 {
			_ = r.readSnapshot(ctx, r.wantedSnapshots[r.rng.IntN(len(r.wantedSnapshots))]) // It checks its own error.
		}
		return nil
	case hostFlush:
		return r.flush(ctx)
	}
	return r.write(ctx, kind == hostZero)
}

func (r *request) write(ctx context.Context, isZero bool) (err error) {
	data := make(sectors, r.count)
	if !isZero {
		r.lastValue++
		data = slices.Repeat(sectors{r.lastValue}, r.count)
	}
	written := r.beginWrite(data)
	isDurable := !isZero && r.onCall != nil && r.started%5 == 0
	r.mu.Unlock()
	switch {
	case isZero:
		err = r.primary.Zero(ctx, r.bytes(), true)
	case isDurable:
		err = r.primary.WriteDurably(ctx, data.encode(make([]byte, r.bytes().Len())), r.bytes().Start)
	default:
		err = r.writeLikeExporter(ctx, data.encode(make([]byte, r.bytes().Len())))
	}
	r.mu.Lock()
	r.logf("%s: write of %d to %d sectors from %d: %v", r.id, data[0], r.count, r.first, err)
	// An old primary may have missed an extension.
	isOld := r.primary.term != r.term && errors.Is(err, cairn.ErrInvalid)
	if err != nil && ctx.Err() == nil && !errors.Is(err, ErrStopped) && !isOld {
		r.failf("a write returns %v", err)
	}
	if isDurable && err == nil {
		r.endDurableWrite(written)
		return nil
	}
	r.endWrite(data, written, err)
	return err
}

func (r *request) writeLikeExporter(ctx context.Context, data []byte) error {
	if pending := r.primary.TryWrite(data, r.bytes().Start); pending != nil {
		return pending.Wait(ctx)
	}
	return r.primary.Write(ctx, data, r.bytes().Start)
}

func (r *request) flush(ctx context.Context) error {
	r.mu.Unlock()
	err := r.primary.Flush(ctx)
	r.mu.Lock()
	if r.logf("%s: flush: %v", r.id, err); err == nil {
		r.endFlush()
	}
	return err
}

func (r *request) read(ctx context.Context) (err error) {
	if r.bytes().End > r.node.size.Load() {
		return cairn.ErrStale // An old primary may have missed an extension.
	}
	data := make([]byte, r.bytes().Len())
	r.mu.Unlock()
	if r.started%2 != 0 || !r.primary.TryRead(data, r.bytes().Start) {
		err = r.readFrom(ctx, r.primary, data)
	}
	r.mu.Lock()
	switch {
	case !r.hasLease():
		return cairn.ErrStale
	case err != nil:
		r.checkReadError(ctx, "", err)
	default:
		r.endRead(decodeSectors(data))
	}
	return err
}

// readFrom fills data, which is zero. Some requests skip a hole.
func (r *request) readFrom(ctx context.Context, from block.Reader, data []byte) error {
	if r.started%3 == 0 {
		if extents, err := from.Extents(ctx, r.bytes()); len(extents) == 0 {
			return err
		}
	}
	return from.Read(ctx, data, r.bytes().Start)
}

func (r *request) readSnapshot(ctx context.Context, id cairn.SnapshotID) error {
	if r.first+r.count > len(r.snapshots[id]) || !r.available[id] {
		return cairn.ErrNotFound
	}
	data := make([]byte, r.bytes().Len())
	r.mu.Unlock()
	snapshot, err := r.primary.OpenSnapshot(ctx, id)
	if err == nil {
		err = errors.Join(r.readFrom(ctx, snapshot, data), snapshot.Close())
	}
	if r.mu.Lock(); snapshot == nil || r.isDead || !slices.Contains(r.wantedSnapshots, id) {
		return err
	} else if err != nil {
		r.checkReadError(ctx, id, err)
		return err
	}
	r.counts["snapshot reads"]++
	for i, value := range decodeSectors(data) {
		if want := r.valuesIn(id, r.first+i); !slices.Contains(want, value) && !r.isExcused[(r.first+i)/sectorsPerBlock] {
			r.failf("%s reads %d in sector %d of snapshot %s, want %v", r.id, value, r.first+i, id, want)
		}
	}
	return nil
}

// awaitMembers returns the primary's process once all replicas are members, or nil after a failure.
func (w *world) awaitMembers() *process {
	ctx, cancel := context.WithTimeout(w.ctx, 5*time.Minute)
	defer cancel()
	for {
		if p := w.active.running; w.memberCount() == mirroredNodes && p != nil && p.primary != nil && p.primary.term == w.term {
			return p
		}
		if !w.awaitChange(ctx) {
			if p := w.active.running; p != nil && p.primary != nil {
				w.logf("%+v", p.primary.Status())
			}
			w.failf("the replicas do not all become members")
			return nil
		}
	}
}

// checkAtRest checks that the volume has recovered, and that all replicas are equal.
func (w *world) checkAtRest() {
	p := w.awaitMembers()
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(w.ctx, time.Minute)
	defer cancel()
	for _, kind := range []requestKind{hostRead, hostWrite, hostFlush} {
		count := len(w.versions)
		if kind == hostWrite {
			count = 1
		}
		if p.primary == nil || p.newRequest(0, count).perform(ctx, kind) != nil {
			w.failf("hosts make no progress")
		}
	}
	if w.servedSize != w.wantedSize {
		w.failf("at rest, the size is %d instead of %d", w.servedSize, w.wantedSize)
	}
	w.checkStandbyAtRest(p)
	w.checkSumsAtRest()
	for _, n := range w.nodes {
		if len(n.durable()) != len(p.cached()) || !w.areEqual(n.durable(), p.cached()) || n.condition() != warm && !n.isAsync {
			w.failf("at rest, %s has %v in condition %d, but the primary has %v", n.id, n.durable(), n.condition(), p.cached())
		}
		for _, id := range w.wantedSnapshots {
			if n.snapshots[id] == nil {
				w.failf("at rest, %s lacks snapshot %s", n.id, id)
			}
		}
	}
}
