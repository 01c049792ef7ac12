package drivertest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// defect is a typical driver bug that can be injected into fakePool.
type defect string

const (
	none              defect = ""
	readyBeforeData   defect = "ready before data"
	errorMeansAbsent  defect = "any error means absent"
	deletesHalf       defect = "deletes half"
	forgetsEpoch      defect = "forgets epoch"
	neverChecksEpoch  defect = "never checks epoch"
	remembersSize     defect = "keeps size in memory"
	takesForeign      defect = "modifies unmanaged objects"
	adoptsAnySpec     defect = "adopts any spec"
	forcesDelete      defect = "forces delete"
	ignoresContext    defect = "ignores context"
	liveSnapshot      defect = "live snapshot"
	resizesOverData   defect = "shrinks below usage"
	leaksOnRetry      defect = "leaks on retry"
	recreatesOnCrash  defect = "recreates a snapshot"
	deletesNeighbours defect = "matches by prefix"
	failsOnSecondTime defect = "delete is not idempotent"
)

// memDisk is in-memory storage that maps paths to contents and outlives the pool. Root paths start
// with its name, which distinguishes them from those of other disks.
type memDisk struct {
	name           string
	mu             sync.Mutex
	files          map[string]string
	snapshotOrders map[string]uint64 // creation order of snapshots, by path
	broken         bool
	defect         defect
}

var errDisk = errors.New("input/output error")

func (d *memDisk) readPath(path string) (string, bool, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	text, ok := d.files[path]
	if d.broken {
		return "", false, errDisk
	}
	return text, ok, nil
}

func (d *memDisk) pathsWithPrefix(prefix string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var paths []string
	for path := range d.files {
		if strings.HasPrefix(path, prefix) {
			paths = append(paths, path)
		}
	}
	return slices.Sorted(slices.Values(paths))
}

func (d *memDisk) snapshotOrder(path string) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.snapshotOrders[path]
}

func (d *memDisk) updateFiles(f func(map[string]string)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.broken {
		return errDisk
	}
	f(d.files)
	for path := range d.files {
		if strings.Contains(path, "/snapshots/") && d.snapshotOrders[path] == 0 {
			d.snapshotOrders[path] = uint64(len(d.snapshotOrders) + 1)
		}
	}
	return nil
}

// Open implements Storage.
func (d *memDisk) Open(_ context.Context, step Step) (drivers.Pool, error) {
	return &fakePool{memDisk: d, step: step, memory: make(map[cairn.ReplicaID]int64), epochs: make(map[cairn.ReplicaID]uint64), sending: make(map[string]int)}, nil
}

// Close implements Storage.
func (d *memDisk) Close(drivers.Pool) error { return nil }

// Plant implements Storage.
func (d *memDisk) Plant(name string) (string, error) {
	return d.name + name + "/data", d.updateFiles(func(files map[string]string) { files[name+"/data"] = "" })
}

// Break implements Storage.
func (d *memDisk) Break() (func() error, error) {
	set := func(broken bool) error {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.broken = broken
		return nil
	}
	return func() error { return set(false) }, set(true)
}

// Survey implements Storage. An object with data and no ownership mark is foreign. Any other path
// that no object accounts for is debris.
func (d *memDisk) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	known, foreign, debris := make(map[string]bool), make(map[string]string), []string(nil)
	for _, object := range objects {
		id := string(object.ID)
		known[id+"/mark"], known[id+"/data"] = true, true
		for _, path := range d.pathsWithPrefix(id + "/incoming/") {
			known[path] = true
		}
		for _, snap := range object.Snapshots {
			known[id+"/snapshots/"+string(snap.ID)], known[id+"/half/"+string(snap.ID)] = true, true
		}
	}
	for _, path := range d.pathsWithPrefix("") {
		name, rest, _ := strings.Cut(path, "/")
		switch {
		case known[path]:
		case rest == "data" && len(d.pathsWithPrefix(name+"/")) == 1:
			foreign[name] = d.name + path
		default:
			debris = append(debris, path)
		}
	}
	return foreign, debris, nil
}

// fakePool is a minimal pool that satisfies the contract, unless its disk specifies a defect. It
// writes an ownership mark in one step. A replica is ready when its mark records that state, and a
// snapshot when it is under snapshots/.
type fakePool struct {
	*memDisk
	step   Step
	mu     sync.Mutex
	memory map[cairn.ReplicaID]int64
	epochs map[cairn.ReplicaID]uint64
	// sending counts the sends in progress, by "replica/snapshot".
	sending map[string]int
	// steps serializes steps, so that a step of a cancelled call finishes before the next call's
	// steps.
	steps sync.Mutex
}

type fakeMark struct {
	Epoch    uint64
	Size     int64
	Ready    bool
	Sealed   bool
	Volume   bool
	Reverted cairn.SnapshotID
	Source   cairn.SnapshotID
}

// runCancellableStep runs a step in its own goroutine, so that a cancelled caller can return even
// if the step hangs.
func (p *fakePool) runCancellableStep(ctx context.Context, name string, f func(map[string]string)) error {
	if p.defect == ignoresContext {
		return p.step(name, func() error { return p.updateFiles(f) })
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() {
		p.steps.Lock()
		defer p.steps.Unlock()
		done <- p.step(name, func() error { return p.updateFiles(f) })
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (p *fakePool) writeOwnershipMark(ctx context.Context, id cairn.ReplicaID, m fakeMark) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return p.runCancellableStep(ctx, "write mark", func(files map[string]string) { files[string(id)+"/mark"] = string(text) })
}

func (p *fakePool) readOwnershipMark(id cairn.ReplicaID) (fakeMark, error) {
	if err := cairn.CheckName("replica", string(id)); err != nil {
		return fakeMark{}, err
	}
	var m fakeMark
	text, ok, err := p.readPath(string(id) + "/mark")
	switch {
	case err != nil && p.defect == errorMeansAbsent:
		return m, cairn.ErrNotFound
	case err != nil:
		return m, err
	case ok:
		return m, json.Unmarshal([]byte(text), &m)
	case len(p.pathsWithPrefix(string(id)+"/")) > 0 && p.defect != takesForeign && p.defect != deletesHalf:
		return m, fmt.Errorf("foreign object: %w", cairn.ErrExists)
	}
	return m, cairn.ErrNotFound
}

// checkAndRaiseEpoch rejects a lower epoch and stores a higher one.
func (p *fakePool) checkAndRaiseEpoch(ctx context.Context, id cairn.ReplicaID, m *fakeMark, epoch uint64) error {
	p.mu.Lock()
	known := max(m.Epoch, p.epochs[id])
	p.mu.Unlock()
	if epoch < known && p.defect != neverChecksEpoch {
		return cairn.ErrStale
	}
	if p.defect == forgetsEpoch {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.epochs[id] = epoch
		return nil
	}
	if epoch <= m.Epoch {
		return nil
	}
	m.Epoch = epoch
	return p.writeOwnershipMark(ctx, id, *m)
}

func (p *fakePool) Info(context.Context) (drivers.Info, error) {
	return drivers.Info{Total: 1 << 40, Free: 1 << 39, Enforcement: drivers.EnforcedByExporter, Volumes: true}, nil
}

func (p *fakePool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	m, err := p.readOwnershipMark(id)
	if errors.Is(err, cairn.ErrNotFound) {
		// Read again after any running step, which may create the replica.
		if err := calls.RunWithContext(ctx, func() error { p.steps.Lock(); defer p.steps.Unlock(); return nil }); err != nil {
			return drivers.Object{}, err
		}
		m, err = p.readOwnershipMark(id)
	}
	if err != nil {
		return drivers.Object{}, err
	}
	object := drivers.Object{ID: id, Epoch: m.Epoch, Size: m.Size, Ready: m.Ready, Sealed: m.Sealed, Reverted: m.Reverted, Source: m.Source}
	p.mu.Lock()
	if size, ok := p.memory[id]; ok {
		object.Size = size
	}
	p.mu.Unlock()
	if m.Ready {
		object.Root = p.name + string(id) + "/data"
	}
	for _, sub := range []string{"/half/", "/snapshots/"} {
		for _, path := range p.pathsWithPrefix(string(id) + sub) {
			snap := drivers.SnapshotObject{ID: cairn.SnapshotID(path[strings.LastIndex(path, "/")+1:])}
			if sub == "/snapshots/" {
				snap.Ready, snap.Root, snap.Order = true, p.name+path, p.snapshotOrder(path)
				if p.defect == liveSnapshot {
					snap.Root = object.Root
				}
			}
			object.Snapshots = append(object.Snapshots, snap)
		}
	}
	slices.SortFunc(object.Snapshots, func(a, b drivers.SnapshotObject) int { return strings.Compare(string(a.ID), string(b.ID)) })
	return object, nil
}

func (p *fakePool) List(ctx context.Context) ([]drivers.Object, error) {
	if _, _, err := p.readPath(""); err != nil && p.defect != errorMeansAbsent {
		return nil, err
	}
	ids := make(map[string]bool)
	for _, path := range p.pathsWithPrefix("") {
		if id, ok := strings.CutSuffix(path, "/mark"); ok {
			ids[id] = true
		}
	}
	var list []drivers.Object
	for _, id := range slices.Sorted(maps.Keys(ids)) {
		object, err := p.Stat(ctx, cairn.ReplicaID(id))
		if errors.Is(err, cairn.ErrNotFound) {
			continue // The replica was deleted concurrently.
		}
		if err != nil {
			return nil, err
		}
		list = append(list, object)
	}
	return list, nil
}

func (p *fakePool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return p.createReplica(ctx, spec, "", initialReplicaContents(spec))
}

// createReplica creates a replica whose data is text.
func (p *fakePool) createReplica(ctx context.Context, spec drivers.CreateSpec, source cairn.SnapshotID, text string) (drivers.Object, error) {
	want := fakeMark{Epoch: spec.Epoch, Size: spec.Size, Volume: spec.Format == cairn.FormatBlock, Source: source}
	if err := cairn.CheckSize(spec.Size); err != nil {
		return drivers.Object{}, err
	}
	m, err := p.readOwnershipMark(spec.ID)
	if err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return drivers.Object{}, err
	}
	if err == nil {
		if err := p.checkAndRaiseEpoch(ctx, spec.ID, &m, spec.Epoch); err != nil {
			return drivers.Object{}, err
		}
		if m.Ready && p.defect != adoptsAnySpec && (m.Size != want.Size || m.Source != source || m.Volume != want.Volume && p.defect != mixesFormats) {
			return drivers.Object{}, cairn.ErrExists
		}
	}
	if !m.Ready {
		if err := p.writeOwnershipMarkAndData(ctx, spec.ID, want, text); err != nil {
			return drivers.Object{}, err
		}
	}
	return p.Stat(ctx, spec.ID)
}

func (p *fakePool) writeOwnershipMarkAndData(ctx context.Context, id cairn.ReplicaID, m fakeMark, text string) error {
	m.Ready = p.defect == readyBeforeData
	if err := p.writeOwnershipMark(ctx, id, m); err != nil {
		return err
	}
	if p.defect == leaksOnRetry {
		scratch := fmt.Sprintf("%s/scratch%d", id, len(p.pathsWithPrefix(string(id)+"/scratch")))
		if err := p.runCancellableStep(ctx, "make scratch", func(files map[string]string) { files[scratch] = "" }); err != nil {
			return err
		}
		defer func() {
			_ = p.runCancellableStep(ctx, "remove scratch", func(files map[string]string) { delete(files, scratch) })
		}()
	}
	if err := p.runCancellableStep(ctx, "make data", func(files map[string]string) { files[string(id)+"/data"] = text }); err != nil {
		return err
	}
	m.Ready = true
	return p.writeOwnershipMark(ctx, id, m)
}

func (p *fakePool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	m, err := p.readOwnershipMark(id)
	if errors.Is(err, cairn.ErrNotFound) && p.defect != failsOnSecondTime {
		return nil
	}
	if err != nil {
		return err
	}
	if err := p.checkAndRaiseEpoch(ctx, id, &m, epoch); err != nil {
		return err
	}
	if len(p.pathsWithPrefix(string(id)+"/snapshots/")) > 0 && p.defect != forcesDelete {
		return cairn.ErrInUse
	}
	if m.Ready && p.defect != deletesHalf {
		m.Ready = false
		if err := p.writeOwnershipMark(ctx, id, m); err != nil {
			return err
		}
	}
	paths := p.pathsWithPrefix(string(id) + "/")
	if p.defect == deletesNeighbours {
		paths = p.pathsWithPrefix(string(id))
	}
	// Remove the ownership mark last, unless the defect is deletesHalf.
	slices.SortStableFunc(paths, func(a, b string) int { return deletionOrder(a, p.defect) - deletionOrder(b, p.defect) })
	for _, path := range paths {
		if err := p.runCancellableStep(ctx, "remove "+path, func(files map[string]string) { delete(files, path) }); err != nil {
			return err
		}
	}
	return nil
}

func deletionOrder(path string, d defect) int {
	if strings.HasSuffix(path, "/mark") != (d == deletesHalf) {
		return 1
	}
	return 0
}

func (p *fakePool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	if err := cairn.CheckSize(size); err != nil {
		return err
	}
	m, err := p.readOwnershipMark(id)
	if err != nil {
		return err
	}
	if err := p.checkAndRaiseEpoch(ctx, id, &m, epoch); err != nil {
		return err
	}
	if m.Volume {
		return p.resizeVolume(ctx, id, m, size)
	}
	data, _, err := p.readPath(string(id) + "/data")
	if err != nil {
		return err
	}
	if int64(len(data)) > size && p.defect != resizesOverData {
		return fmt.Errorf("%d used: %w", len(data), cairn.ErrDataLoss)
	}
	if p.defect == remembersSize {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.memory[id] = size
		return nil
	}
	m.Size = size
	return p.writeOwnershipMark(ctx, id, m)
}

func (p *fakePool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	path := string(id) + "/snapshots/" + string(snap)
	object := drivers.SnapshotObject{ID: snap, Ready: true, Root: p.name + path}
	if err := cairn.CheckName("snapshot", string(snap)); err != nil {
		return object, err
	}
	m, err := p.readOwnershipMark(id)
	if err != nil {
		return object, err
	}
	if err := p.checkAndRaiseEpoch(ctx, id, &m, epoch); err != nil {
		return object, err
	}
	if _, ok, err := p.readPath(path); err != nil || ok && p.defect != recreatesOnCrash {
		return object, err
	}
	data, _, err := p.readPath(string(id) + "/data")
	if err != nil {
		return object, err
	}
	half := string(id) + "/half/" + string(snap)
	if p.defect == readyBeforeData {
		half = path
	}
	// Copy in two steps, so that a crash can leave a partial snapshot.
	for _, part := range []string{data[:len(data)/2], data} {
		if err := p.runCancellableStep(ctx, "copy", func(files map[string]string) { files[half] = part }); err != nil {
			return object, err
		}
	}
	return object, p.runCancellableStep(ctx, "COMMIT", func(files map[string]string) {
		files[path] = p.copyContents(m, files[half])
		delete(files, half)
	})
}

func (p *fakePool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	if err := cairn.CheckName("snapshot", string(snap)); err != nil {
		return err
	}
	m, err := p.readOwnershipMark(id)
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := p.checkAndRaiseEpoch(ctx, id, &m, epoch); err != nil {
		return err
	}
	p.mu.Lock()
	sending := p.sending[string(id)+"/"+string(snap)] > 0
	p.mu.Unlock()
	if sending && p.defect != deletesSent {
		return fmt.Errorf("is being sent: %w", cairn.ErrInUse)
	}
	for _, sub := range []string{"/snapshots/", "/half/"} {
		path := string(id) + sub + string(snap)
		if err := p.runCancellableStep(ctx, "remove "+path, func(files map[string]string) { delete(files, path) }); err != nil {
			return err
		}
	}
	return nil
}
