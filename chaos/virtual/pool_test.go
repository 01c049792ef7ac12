package virtual

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// poolStore is the in-memory disk behind a machine's pool. It outlives processes, and every change
// is atomic.
type poolStore struct {
	mu        sync.Mutex
	objects   map[cairn.ReplicaID]*object
	unmanaged map[string]string // contents of the objects without a Cairn tag, by name
	// isBroken fails every change of an object or of an export's rules. Clients can still do I/O.
	isBroken atomic.Bool
	// hasFailed fails every change of an object, and hung blocks it. Both stop the clients of shares,
	// but not the I/O of volumes.
	hasFailed atomic.Bool
	hung      atomic.Pointer[chan struct{}]
	isSlow    atomic.Bool // Every change and check takes slowDiskLatency.
}

// object is a stored replica with its data and snapshots.
type object struct {
	drivers.Object
	lines     string
	snapshots map[cairn.SnapshotID]storedSnapshot
	newest    uint64
	head      uint64 // sequence number of the snapshot that the live data is based on
	sending   map[cairn.SnapshotID]int
}

type storedSnapshot struct {
	lines string
	order uint64
	epoch uint64
	file  string // copy of a volume's file; empty for other objects
}

// pool implements drivers.Pool for one process on top of a poolStore. It adds latency and random
// errors, and makes no changes after the process has crashed.
type pool struct {
	*poolStore
	process *process
}

const slowDiskLatency = scale * 205 * time.Millisecond

var errFault = errors.New("input/output error")

// modifyWithRandomFaults calls the change function to modify the pool. A simulated crash or disk
// error may occur before or after the call.
func (p *pool) modifyWithRandomFaults(ctx context.Context, change func() error) error {
	w := p.process.world
	time.Sleep(w.randomDuration(20 * time.Millisecond))
	diskErr := p.CheckDisk(ctx)
	switch {
	case p.process.dead.Load():
		return errDead
	case ctx.Err() != nil:
		return ctx.Err()
	case p.isBroken.Load() || diskErr != nil || w.withProbability(w.diskFaultPercent):
		return errFault
	}
	p.mu.Lock()
	err := change()
	p.mu.Unlock()
	time.Sleep(w.randomDuration(20 * time.Millisecond))
	switch {
	case p.process.dead.Load():
		return errDead
	case err == nil && w.withProbability(w.diskFaultPercent):
		return fmt.Errorf("the change was applied, but its response was lost: %w", cairn.ErrTimeout)
	}
	return err
}

// CheckDisk implements drivers.DiskChecker. Like a real disk, it ignores ctx while it hangs.
func (p *pool) CheckDisk(context.Context) error {
	if hung := p.hung.Load(); hung != nil {
		select {
		case <-*hung:
		case <-p.process.ctx.Done():
		}
	}
	if p.isSlow.Load() {
		time.Sleep(slowDiskLatency)
	}
	if p.hasFailed.Load() {
		return errFault
	}
	return nil
}

// updateReplica rejects a stale epoch, stores a newer one, and applies f to the replica.
func (p *pool) updateReplica(ctx context.Context, id cairn.ReplicaID, epoch uint64, f func(*object) error) error {
	return p.modifyWithRandomFaults(ctx, func() error {
		o := p.objects[id]
		switch {
		case o == nil:
			return fmt.Errorf("replica %s: %w", id, cairn.ErrNotFound)
		case epoch < o.Epoch:
			return fmt.Errorf("epoch %d is below %d: %w", epoch, o.Epoch, cairn.ErrStale)
		}
		o.raiseEpoch(epoch)
		return f(o)
	})
}

func (o *object) raiseEpoch(epoch uint64) {
	o.Epoch, o.WasActive = epoch, o.WasActive && epoch == o.Epoch
}

func (p *pool) RecordActive(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return p.updateReplica(ctx, id, epoch, func(o *object) error { o.WasActive = true; return nil })
}

func (p *pool) Info(context.Context) (drivers.Info, error) {
	return drivers.Info{Total: 1 << 50, Free: 1 << 49, Enforcement: drivers.EnforcedByFileSystem, AtomicSnapshots: true}, nil
}

func (p *pool) Stat(_ context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := p.objects[id]
	if o == nil {
		return drivers.Object{}, fmt.Errorf("replica %s: %w", id, cairn.ErrNotFound)
	}
	return o.toDriverObject(), nil
}

func (o *object) toDriverObject() drivers.Object {
	found := o.Object
	for _, id := range slices.Sorted(maps.Keys(o.snapshots)) {
		found.Snapshots = append(found.Snapshots, drivers.SnapshotObject{ID: id, Ready: true, Root: cmp.Or(o.snapshots[id].file, "@"+string(id)), Order: o.snapshots[id].order})
	}
	return found
}

func (p *pool) List(context.Context) ([]drivers.Object, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var list []drivers.Object
	for _, id := range slices.Sorted(maps.Keys(p.objects)) {
		list = append(list, p.objects[id].toDriverObject())
	}
	return list, nil
}

func (p *pool) addObject(spec drivers.CreateSpec) *object {
	o := &object{
		Object:    drivers.Object{ID: spec.ID, Epoch: spec.Epoch, Size: spec.Size, Format: cmp.Or(spec.Format, cairn.FormatFiles), Label: spec.Label, Ready: true, Root: noFile},
		snapshots: make(map[cairn.SnapshotID]storedSnapshot), sending: make(map[cairn.SnapshotID]int),
	}
	if p.objects[spec.ID] = o; needsFile(spec) {
		o.Root = p.process.newFilePath()
	}
	return o
}

// createFrom creates a replica, unless it exists, with the lines that source returns.
func (p *pool) createFrom(ctx context.Context, spec drivers.CreateSpec, source func() (lines string, exists bool)) (drivers.Object, error) {
	err := p.modifyWithRandomFaults(ctx, func() error {
		if p.objects[spec.ID] != nil {
			return nil
		}
		lines, exists := source()
		if !exists {
			return fmt.Errorf("source of replica %s: %w", spec.ID, cairn.ErrNotFound)
		}
		return p.addObject(spec).writeLines(lines)
	})
	if err != nil {
		return drivers.Object{}, err
	}
	return p.Stat(ctx, spec.ID)
}

func (p *pool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return p.createFrom(ctx, spec, func() (string, bool) { return "", true })
}

func (p *pool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	return p.createFrom(ctx, spec, func() (string, bool) {
		c, exists := cmp.Or(p.objects[source], &object{}).snapshots[snap]
		return c.lines, exists
	})
}

func (p *pool) Adopt(ctx context.Context, spec drivers.CreateSpec, name string) (drivers.Object, error) {
	return p.createFrom(ctx, spec, func() (string, bool) {
		lines, exists := p.unmanaged[name]
		delete(p.unmanaged, name)
		return lines, exists
	})
}

func (p *pool) Release(ctx context.Context, id cairn.ReplicaID, epoch uint64, name string) error {
	return ignoreNotFound(p.updateReplica(ctx, id, epoch, func(o *object) (err error) {
		if len(o.snapshots) > 0 {
			return fmt.Errorf("has snapshots: %w", cairn.ErrInUse)
		}
		delete(p.objects, id)
		p.unmanaged[name], err = o.readLines()
		return err
	}))
}

func (p *pool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return ignoreNotFound(p.updateReplica(ctx, id, epoch, func(o *object) error {
		if len(o.snapshots) > 0 {
			return fmt.Errorf("has snapshots: %w", cairn.ErrInUse)
		}
		delete(p.objects, id)
		return nil
	}))
}

func ignoreNotFound(err error) error {
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

func (p *pool) addSnapshot(o *object, id cairn.SnapshotID) (err error) {
	o.newest++
	c := storedSnapshot{lines: o.lines, order: o.newest, epoch: o.Epoch}
	if o.Root != noFile {
		c.file = p.process.newFilePath()
		if err := copySparseFile(o.Root, c.file); err != nil {
			return err
		}
		c.lines, err = readRecords(c.file)
	}
	o.snapshots[id], o.head = c, o.newest
	return err
}

func (p *pool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	err := p.updateReplica(ctx, id, epoch, func(o *object) error {
		if _, exists := o.snapshots[snap]; exists {
			return nil
		}
		return p.addSnapshot(o, snap)
	})
	if !strings.HasPrefix(string(snap), "sync-") {
		p.process.world.triggerWriteBurst()
	}
	return drivers.SnapshotObject{ID: snap, Ready: true}, err
}

func (p *pool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return ignoreNotFound(p.updateReplica(ctx, id, epoch, func(o *object) error {
		if o.sending[snap] > 0 {
			return fmt.Errorf("snapshot %s is being sent: %w", snap, cairn.ErrInUse)
		}
		delete(o.snapshots, snap)
		return nil
	}))
}

func (p *pool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return p.updateReplica(ctx, id, epoch, func(o *object) error {
		c, exists := o.snapshots[snap]
		if !exists {
			return fmt.Errorf("snapshot %s: %w", snap, cairn.ErrNotFound)
		}
		o.lines, o.head, o.Reverted = c.lines, c.order, snap
		if o.Root != noFile {
			return errors.Join(copySparseFile(c.file, o.Root), os.Truncate(o.Root, o.Size))
		}
		return nil
	})
}

func (p *pool) Seal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return ignoreNotFound(p.updateReplica(ctx, id, epoch, func(o *object) error { o.Sealed = true; return nil }))
}

func (p *pool) Unseal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return p.updateReplica(ctx, id, epoch, func(o *object) error { o.Sealed = false; return nil })
}

// streamTrailer marks the end of a complete replication stream.
const streamTrailer = "\x00whole"

func (p *pool) Send(_ context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	p.mu.Lock()
	o := p.objects[id]
	if o == nil {
		p.mu.Unlock()
		return fmt.Errorf("replica %s: %w", id, cairn.ErrNotFound)
	}
	c, exists := o.snapshots[spec.Snapshot]
	if _, hasBase := o.snapshots[spec.Base]; !exists || spec.Base != "" && !hasBase {
		p.mu.Unlock()
		return fmt.Errorf("snapshot %s or base %s: %w", spec.Snapshot, spec.Base, cairn.ErrNotFound)
	}
	o.sending[spec.Snapshot]++
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		o.sending[spec.Snapshot]--
	}()
	_, err := io.WriteString(w, c.lines+streamTrailer)
	return err
}

func (p *pool) SendSize(context.Context, cairn.ReplicaID, drivers.SendSpec) (int64, error) {
	return 1, nil
}

func (p *pool) Changed(_ context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := p.objects[id]
	if o == nil {
		return 0, fmt.Errorf("replica %s: %w", id, cairn.ErrNotFound)
	}
	c, exists := o.snapshots[since]
	switch {
	case !exists:
		return 0, fmt.Errorf("snapshot %s: %w", since, cairn.ErrNotFound)
	case o.hasLines(c.lines):
		return 0, nil
	}
	return 1, nil
}

func (p *pool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	stream, err := io.ReadAll(r)
	lines, complete := strings.CutSuffix(string(stream), streamTrailer)
	if err != nil || !complete {
		return fmt.Errorf("stream of %d bytes: %w: %w", len(stream), cairn.ErrCorrupt, err)
	}
	return p.modifyWithRandomFaults(ctx, func() error {
		o := p.objects[spec.ID]
		switch {
		case o == nil && spec.Base != "":
			return fmt.Errorf("base %s: %w", spec.Base, cairn.ErrPrecondition)
		case o == nil:
			o = p.addObject(spec.CreateSpec)
			o.Sealed = true
		case spec.Epoch < o.Epoch:
			return fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, o.Epoch, cairn.ErrStale)
		case o.snapshots[spec.Snapshot].order > 0:
			return nil
		case spec.Base == "":
			return fmt.Errorf("full stream for an existing replica: %w", cairn.ErrExists)
		case o.snapshots[spec.Base].order == 0 || !o.hasLines(o.snapshots[spec.Base].lines) || o.head != o.snapshots[spec.Base].order:
			return fmt.Errorf("changed since %s: %w", spec.Base, cairn.ErrPrecondition)
		}
		o.raiseEpoch(spec.Epoch)
		return errors.Join(o.writeLines(lines), p.addSnapshot(o, spec.Snapshot))
	})
}

func (p *pool) Partial(context.Context, cairn.ReplicaID) (string, cairn.SnapshotID, error) {
	return "", "", nil
}

func (p *pool) Abandon(context.Context, cairn.ReplicaID, uint64) error {
	if p.isBroken.Load() {
		return errFault
	}
	return nil
}
