package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// memoryDisk is an in-memory disk. Every change to a replica is atomic, so only a test can make an
// object incomplete.
type memoryDisk struct {
	name       string
	mu         sync.Mutex
	objects    map[cairn.ReplicaID]memoryObject
	foreign    map[string]string
	sending    map[cairn.SnapshotID]int
	broken     bool
	checkErr   error            // A failure that only CheckDisk notices.
	unreadable cairn.SnapshotID // Sending this snapshot fails with an I/O error.
	// keepsLiveData makes a receive leave the live data unchanged until Revert, as all drivers
	// except ZFS do.
	keepsLiveData bool
}

type memoryObject struct {
	drivers.Object
	data      string
	snapshots map[cairn.SnapshotID]string
	orders    map[cairn.SnapshotID]uint64 // Creation order of each snapshot.
	newest    uint64
	head      uint64 // Creation order of the snapshot on which the live data is based.
	isDeleted bool   // Tells storeObject to delete the object.

	incomplete cairn.SnapshotID // Only a test sets it, to stand for an interrupted receive.
}

func newMemoryDisk(name string) *memoryDisk {
	return &memoryDisk{name: name, objects: make(map[cairn.ReplicaID]memoryObject), foreign: make(map[string]string), sending: make(map[cairn.SnapshotID]int)}
}

// partialUpload is a suffix that Revert strips from the data, as real pools drop partial uploads.
const partialUpload = ", and half a file"

var errMemory = errors.New("input/output error")

// memoryPool implements the pool driver interfaces on a memoryDisk, for tests that must run
// deterministically on one thread. Each change is wrapped by the hook in the do field. The pool
// passes drivertest.Conformance.
type memoryPool struct {
	*memoryDisk
	cannotSeal bool // If cannotSeal is true, received objects are not made read-only.
	do         func(ctx context.Context, name string, change func() error) error
	// abandoned is closed when the last step whose caller stopped waiting finishes.
	abandoned atomic.Pointer[chan error]
}

// unsealablePool is a pool that cannot reject writes, like a dir pool. It does not implement
// drivers.Sealer, and its memoryPool must set cannotSeal.
type unsealablePool struct{ *memoryPool }

func (unsealablePool) Seal()   {}
func (unsealablePool) Unseal() {}

func (p *memoryPool) loadObject(id cairn.ReplicaID) (memoryObject, error) {
	if err := cairn.CheckName("replica", string(id)); err != nil {
		return memoryObject{}, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	object, ok := p.objects[id]
	switch _, foreign := p.foreign[string(id)]; {
	case p.broken:
		return object, errMemory
	case foreign:
		return object, fmt.Errorf("a foreign object has the name %s: %w", id, cairn.ErrExists)
	case !ok:
		return object, fmt.Errorf("replica %s: %w", id, cairn.ErrNotFound)
	}
	object.snapshots, object.orders = maps.Clone(object.snapshots), maps.Clone(object.orders)
	object.Object.Snapshots = nil
	for _, snap := range slices.Sorted(maps.Keys(object.snapshots)) {
		object.Object.Snapshots = append(object.Object.Snapshots, drivers.SnapshotObject{
			ID: snap, Ready: true, Root: object.Root + "@" + string(snap), Order: object.orders[snap],
		})
	}
	if object.incomplete != "" {
		object.Object.Snapshots = append(object.Object.Snapshots, drivers.SnapshotObject{ID: object.incomplete})
	}
	return object, nil
}

// updateObject loads the replica, checks the epoch, applies f and stores the result. It is one
// atomic step, because clients write between steps.
func (p *memoryPool) updateObject(ctx context.Context, name string, id cairn.ReplicaID, epoch uint64, f func(*memoryObject) error) error {
	return p.do(ctx, name, func() error {
		object, err := p.loadObject(id)
		if err != nil {
			return err
		}
		if epoch < object.Epoch {
			return fmt.Errorf("epoch %d is below %d: %w", epoch, object.Epoch, cairn.ErrStale)
		}
		object.Epoch, object.WasActive = epoch, object.WasActive && epoch == object.Epoch
		if err := f(&object); err != nil {
			return err
		}
		p.storeObject(object)
		return nil
	})
}

func (p *memoryPool) storeObject(object memoryObject) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.objects[object.ID] = object; object.isDeleted {
		delete(p.objects, object.ID)
	}
}

func (p *memoryPool) Info(context.Context) (drivers.Info, error) {
	return drivers.Info{Total: 1 << 50, Free: 1 << 49, Enforcement: drivers.EnforcedByExporter, AtomicSnapshots: true}, nil
}

func (p *memoryPool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := p.loadObject(id)
	if done := p.abandoned.Load(); done != nil && errors.Is(err, cairn.ErrNotFound) {
		select {
		case <-*done:
			object, err = p.loadObject(id)
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return object.Object, err
}

func (p *memoryPool) List(context.Context) ([]drivers.Object, error) {
	p.mu.Lock()
	ids, broken := slices.Sorted(maps.Keys(p.objects)), p.broken
	p.mu.Unlock()
	if broken {
		return nil, errMemory
	}
	var list []drivers.Object
	for _, id := range ids {
		object, err := p.loadObject(id)
		if errors.Is(err, cairn.ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		list = append(list, object.Object)
	}
	return list, nil
}

// createObject creates a replica with the data, or returns the existing one if its specification
// matches.
func (p *memoryPool) createObject(ctx context.Context, name string, spec drivers.CreateSpec, source cairn.SnapshotID, data string) (drivers.Object, error) {
	if spec.Format == cairn.FormatBlock {
		return drivers.Object{}, cairn.ErrNotSupported
	}
	if err := cairn.CheckSize(spec.Size); err != nil {
		return drivers.Object{}, err
	}
	err := p.updateObject(ctx, name, spec.ID, spec.Epoch, func(o *memoryObject) error {
		if o.Size != spec.Size || o.Source != source {
			return fmt.Errorf("replica %s has another specification: %w", spec.ID, cairn.ErrExists)
		}
		return nil
	})
	if errors.Is(err, cairn.ErrNotFound) {
		err = p.do(ctx, name, func() error {
			p.storeObject(memoryObject{data: data, snapshots: map[cairn.SnapshotID]string{}, orders: map[cairn.SnapshotID]uint64{}, Object: drivers.Object{
				ID: spec.ID, Epoch: spec.Epoch, Size: spec.Size, Label: spec.Label, Ready: true, Source: source, Root: p.name + "/" + string(spec.ID),
			}})
			return nil
		})
	}
	if err != nil {
		return drivers.Object{}, err
	}
	return p.Stat(ctx, spec.ID)
}

func (p *memoryPool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return p.createObject(ctx, "create", spec, "", "")
}

func (p *memoryPool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	if object, err := p.loadObject(spec.ID); err == nil && object.Source == snap {
		return p.createObject(ctx, "clone", spec, snap, "")
	}
	from, err := p.loadObject(source)
	if err != nil {
		return drivers.Object{}, err
	}
	data, ok := from.snapshots[snap]
	if !ok {
		return drivers.Object{}, fmt.Errorf("snapshot %s: %w", snap, cairn.ErrNotFound)
	}
	return p.createObject(ctx, "clone", spec, snap, data)
}

func (p *memoryPool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	err := p.updateObject(ctx, "delete", id, epoch, func(o *memoryObject) error {
		if len(o.snapshots) > 0 {
			return fmt.Errorf("has snapshots: %w", cairn.ErrInUse)
		}
		o.isDeleted = true
		return nil
	})
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

func (p *memoryPool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	if err := cairn.CheckSize(size); err != nil {
		return err
	}
	return p.updateObject(ctx, "resize", id, epoch, func(o *memoryObject) error {
		if used := int64(len(o.data)); size < used {
			return fmt.Errorf("%d bytes are used: %w", used, cairn.ErrDataLoss)
		}
		o.Size = size
		return nil
	})
}

func (p *memoryPool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	err := cairn.CheckName("snapshot", string(snap))
	if err == nil {
		err = p.updateObject(ctx, "snapshot", id, epoch, func(o *memoryObject) error {
			if _, ok := o.snapshots[snap]; !ok {
				o.addSnapshot(snap, o.data)
			}
			return nil
		})
	}
	return drivers.SnapshotObject{ID: snap, Ready: true, Root: p.name + "/" + string(id) + "@" + string(snap)}, err
}

func (o *memoryObject) addSnapshot(snap cairn.SnapshotID, data string) {
	o.newest++
	o.head = o.newest
	o.snapshots[snap], o.orders[snap] = data, o.newest
}

func (p *memoryPool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	if err := cairn.CheckName("snapshot", string(snap)); err != nil {
		return err
	}
	err := p.updateObject(ctx, "delete snapshot", id, epoch, func(o *memoryObject) error {
		if p.adjustRunningSendCount(snap, 0) > 0 {
			return fmt.Errorf("snapshot %s is being sent: %w", snap, cairn.ErrInUse)
		}
		delete(o.snapshots, snap)
		delete(o.orders, snap)
		if o.incomplete == snap {
			o.incomplete = ""
		}
		return nil
	})
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

func (p *memoryPool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return p.updateObject(ctx, "revert", id, epoch, func(o *memoryObject) error {
		data, ok := o.snapshots[snap]
		if !ok {
			return fmt.Errorf("snapshot %s: %w", snap, cairn.ErrNotFound)
		}
		o.data, o.Reverted, o.head = strings.TrimSuffix(data, partialUpload), snap, o.orders[snap]
		return nil
	})
}

// memoryExporter stores its exports in a map. Each change is wrapped by the hook in the do field.
type memoryExporter struct {
	do    func(ctx context.Context, name string, change func() error) error
	specs map[drivers.ExportID]drivers.ExportSpec
	// reading marks the exports that a client is reading.
	reading map[drivers.ExportID]bool
}

func (e *memoryExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	err := e.do(ctx, "export", func() error { e.specs[spec.ID] = spec; return nil })
	if spec.Standby {
		return []cairn.ExportLocation{{URL: "memory://" + string(spec.ID.Replica), ReadOnly: true}}, err
	}
	return []cairn.ExportLocation{{URL: "memory://" + string(spec.Share) + "/" + string(spec.ID.Snapshot)}}, err
}

// InUse implements drivers.StandbyServer.
func (e *memoryExporter) InUse(_ context.Context, id drivers.ExportID) (bool, error) {
	return e.reading[id], nil
}

func (e *memoryExporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	return e.do(ctx, "unexport", func() error {
		delete(e.specs, id)
		delete(e.reading, id)
		return nil
	})
}

func (e *memoryExporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	return slices.SortedFunc(maps.Values(e.specs), func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	}), nil
}

func (e *memoryExporter) Fence(context.Context, cairn.ReplicaID, uint64) error { return nil }

// Quiesce does nothing, because tests write only between steps.
func (e *memoryExporter) Quiesce(context.Context, drivers.ExportID) (func(), error) {
	return func() {}, nil
}

// The remaining code adapts memoryDisk to drivertest.Storage and memoryDisks to drivertest.Data.

func (m *memoryDisk) Open(_ context.Context, step drivertest.Step) (drivers.Pool, error) {
	p := &memoryPool{memoryDisk: m}
	p.do = func(ctx context.Context, name string, change func() error) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		done := make(chan error, 1)
		go func() { done <- step(name, change); close(done) }()
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			p.abandoned.Store(&done)
			return ctx.Err()
		}
	}
	return p, nil
}

func (m *memoryDisk) Close(drivers.Pool) error { return nil }

func (m *memoryDisk) Plant(name string) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.foreign[name] = ""
	return m.name + "/" + name, nil
}

func (m *memoryDisk) Survey([]drivers.Object) (map[string]string, []string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	roots := make(map[string]string)
	for name := range m.foreign {
		roots[name] = m.name + "/" + name
	}
	return roots, nil, nil
}

func (m *memoryDisk) Break() (func() error, error) {
	set := func(broken bool) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.broken = broken
	}
	set(true)
	return func() error { set(false); return nil }, nil
}

// memoryDisks maps disk names to memoryDisks, so that a root path can be resolved to its disk.
type memoryDisks struct{ sync.Map }

func (all *memoryDisks) resolveRoot(root string) (m *memoryDisk, name, snap string) {
	disk, rest, _ := strings.Cut(root, "/")
	found, _ := all.Load(disk)
	name, snap, _ = strings.Cut(rest, "@")
	return found.(*memoryDisk), name, snap
}

func (all *memoryDisks) Fill(root, seed string) error {
	m, name, _ := all.resolveRoot(root)
	m.mu.Lock()
	defer m.mu.Unlock()
	text := strings.Repeat(seed, 1000)
	if object, ok := m.objects[cairn.ReplicaID(name)]; ok {
		if object.Sealed {
			return errMemory
		}
		object.data = text
		m.objects[object.ID] = object
		return nil
	}
	m.foreign[name] = text
	return nil
}

func (all *memoryDisks) Fingerprint(root string) (string, error) {
	m, name, snap := all.resolveRoot(root)
	m.mu.Lock()
	defer m.mu.Unlock()
	object, ok := m.objects[cairn.ReplicaID(name)]
	switch {
	case !ok:
		return m.foreign[name], nil
	case snap != "":
		return object.snapshots[cairn.SnapshotID(snap)], nil
	}
	return object.data, nil
}

func newMemoryHarness(keepsLiveData bool) drivertest.Harness {
	all, count, mu := &memoryDisks{}, 0, &sync.Mutex{}
	return drivertest.Harness{Data: all, New: func(*testing.T) (drivertest.Storage, func()) {
		mu.Lock()
		defer mu.Unlock()
		count++
		m := newMemoryDisk(fmt.Sprint("memory", count))
		m.keepsLiveData = keepsLiveData
		all.Store(m.name, m)
		return m, func() { all.Delete(m.name) }
	}}
}

func TestMemoryPoolPassesDriverConformance(t *testing.T) {
	drivertest.Conformance(t, newMemoryHarness(false))
	drivertest.Conformance(t, newMemoryHarness(true))
}

func TestCrashSweepOfMemoryPool(t *testing.T) {
	t.Parallel()
	drivertest.CrashSweep(t, newMemoryHarness(false))
}

func (p *memoryPool) CheckDisk(context.Context) error { return p.checkErr }
