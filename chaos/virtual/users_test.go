package virtual

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// users runs the simulated clients, each in its own goroutine.
type users struct {
	*world
	ctx     context.Context
	stop    context.CancelFunc
	running sync.WaitGroup

	mu                  sync.Mutex // guards the process field of every machine
	deletedDivergedData []string   // contents of diverged snapshots that the operator deleted
}

// startWriters starts only the clients of the replicated shares and of the volume.
func (w *world) startWriters() *users {
	u := &users{world: w}
	u.ctx, u.stop = context.WithCancel(context.Background())
	for _, share := range w.shares {
		u.running.Go(func() { u.appendLinesToShare(share) })
	}
	if w.volume != nil {
		u.startHost()
	}
	return u
}

func (w *world) startUsers() *users {
	u := w.startWriters()
	for i := range 2 {
		name := fmt.Sprint("register-", i+1)
		u.running.Go(func() { u.writeRegister(name) })
		for range 2 {
			u.running.Go(func() { u.readRegisterRepeatedly(name) })
		}
	}
	if len(w.roundRobinShares) > 0 {
		u.running.Go(u.writeRoundRobin)
		u.running.Go(u.importVolumes)
		// Restoring a backup creates an unreplicated share. Do it only in runs that never roll a
		// machine back to an older image, which would lose that share.
		u.running.Go(u.restoreBackups)
	}
	u.running.Go(u.requestBackups)
	u.running.Go(u.monitorSingleWriter)
	return u
}

// stopUsers stops all simulated clients and waits for them.
func (u *users) stopUsers() {
	u.stop()
	u.running.Wait()
}

// sleepRandom sleeps for a random time with the given mean. It returns false if the users were
// stopped.
func (u *users) sleepRandom(mean time.Duration) bool { return u.sleep(u.randomDuration(2 * mean)) }

func (u *users) sleep(duration time.Duration) bool {
	select {
	case <-time.After(duration):
		return true
	case <-u.ctx.Done():
		return false
	}
}

// randomProcess returns the process of a random machine, or nil if that machine is down.
func (u *users) randomProcess() *process {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.machines[u.randomInt(len(u.machines))].process
}

// writeRegister writes increasing numbers to a register for the linearizability check. The register
// is a project's quota. Each write is retried with the same idempotency token until a node
// acknowledges it.
func (u *users) writeRegister(name string) {
	for value := int64(1); u.sleepRandom(scale * 4 * time.Second); value++ {
		o := operation{write: true, value: value, began: time.Now()}
		u.history.recordWriteStart(name, value)
		meta := fsm.Meta{Token: u.newToken(), At: time.Now().UnixNano(), Actor: "user/" + name}
		for u.ctx.Err() == nil && !o.acknowledged {
			if p := u.randomProcess(); p != nil {
				ctx, cancel := context.WithTimeout(u.ctx, scale*3*time.Second)
				result, err := p.member.Apply(ctx, meta, &fsm.SetQuota{Quota: cairn.Quota{Project: cairn.ProjectID(name), Limits: cairn.Limits{Shares: value}}})
				cancel()
				o.acknowledged, o.node = err == nil && result.Err == nil && !p.dead.Load(), p.name
			}
			if !o.acknowledged && !u.sleepRandom(scale*100*time.Millisecond) {
				break
			}
		}
		o.end = time.Now()
		u.history.recordOperation(name, o)
	}
}

func (u *users) readRegisterRepeatedly(name string) {
	for u.sleepRandom(scale * 3 * time.Second) {
		p := u.randomProcess()
		if p == nil {
			continue
		}
		o := operation{began: time.Now(), node: p.name}
		ctx, cancel := context.WithTimeout(u.ctx, scale*3*time.Second)
		view, err := p.member.ReadView(ctx)
		cancel()
		if o.end = time.Now(); err != nil || p.dead.Load() {
			continue
		}
		if row := view.Quota(cairn.ProjectID(name)); row.Limits.Shares > 0 {
			o.value = row.Limits.Shares
		}
		u.history.recordOperation(name, o)
	}
}

// writableProcesses returns the processes that currently accept writes to a share. The caller must
// hold u.mu.
func (u *users) writableProcesses(share cairn.ShareID) (serving []*process) {
	for _, m := range u.runningMachines() {
		if _, ok := m.process.exporter.writableExport(share); ok && !u.network.isPaused(m.name) {
			serving = append(serving, m.process)
		}
	}
	return serving
}

// monitorSingleWriter continuously checks that no share is writable on two nodes. The writers alone
// would miss short overlaps.
func (u *users) monitorSingleWriter() {
	for u.sleep(scale * 50 * time.Millisecond) {
		u.checkSingleWriter()
	}
}

func (u *users) checkSingleWriter() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, share := range u.shares {
		if serving := u.writableProcesses(share); len(serving) > 1 {
			u.history.reportTwoWriters(share, serving)
		}
	}
}

// appendLinesToShare appends numbered lines to a share on any node that serves it.
func (u *users) appendLinesToShare(share cairn.ShareID) {
	for n := 1; u.sleepRandom(scale * 3 * time.Second); n++ {
		u.mu.Lock()
		if serving := u.writableProcesses(share); len(serving) > 0 {
			p := serving[u.randomInt(len(serving))]
			text := fmt.Sprintf("%s-%d", share, n)
			// A failed write is not acknowledged, so its error can be ignored.
			_ = p.exporter.write(share, text, func(spec drivers.ExportSpec) {
				var others []string
				for _, other := range serving {
					if other == p {
						continue
					}
					if _, ok := other.exporter.writableExport(share); ok {
						others = append(others, other.name)
					}
				}
				u.history.recordAck(ackedLine{text: text, epoch: spec.Epoch, node: p.self, at: time.Now()}, share, others)
			})
		}
		u.mu.Unlock()
	}
}

// createSnapshot requests a snapshot of a share. checkSnapshotsMatchOnReplicas later verifies its
// content.
func (u *users) createSnapshot(share cairn.ShareID) {
	id := cairn.SnapshotID(u.newToken())
	p := u.findLeader()
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(u.ctx, scale*3*time.Second)
	defer cancel()
	result, err := p.member.Apply(ctx, u.newCommandMeta(), &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: id, Share: share, Name: string(id)}})
	u.logEvent("snapshot", "snapshot %s of %s: %v %v", id, share, err, result.Err)
}

// readReplicaContents returns the data of a replica, or of its snapshot if one is given, directly
// from the machine's disk.
func (w *world) readReplicaContents(row *cairn.Replica, snapshot cairn.SnapshotID) (string, error) {
	for _, m := range w.machines {
		if m.process == nil || m.process.self != row.Node {
			continue
		}
		m.store.mu.Lock()
		defer m.store.mu.Unlock()
		o := m.store.objects[row.ID]
		switch {
		case o == nil:
			return "", fmt.Errorf("replica %s on %s: %w", row.ID, m.name, cairn.ErrNotFound)
		case snapshot == "":
			return o.readLinesWithLog(m.store.objects)
		}
		c, exists := o.snapshots[snapshot]
		if !exists {
			return "", fmt.Errorf("snapshot %s on %s: %w", snapshot, m.name, cairn.ErrNotFound)
		}
		return c.lines, nil
	}
	return "", fmt.Errorf("node %s is down: %w", row.Node, cairn.ErrUnavailable)
}
