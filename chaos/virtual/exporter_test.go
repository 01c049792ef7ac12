package virtual

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// exporter is a fake of the WebDAV exporter. Like the real one, it asks replica.Guard whether this
// node may serve the replica, both when a request arrives and before the request takes effect.
type exporter struct {
	process *process

	mu       sync.Mutex
	specs    map[drivers.ExportID]drivers.ExportSpec
	quiesced map[drivers.ExportID]int // number of active Quiesce calls per export
}

func (p *process) newExporter() *exporter {
	return &exporter{process: p, specs: make(map[drivers.ExportID]drivers.ExportSpec), quiesced: make(map[drivers.ExportID]int)}
}

// Quiesce implements drivers.Quiescer. Taking the mutex waits for writes in flight. Later writes
// fail until resume is called, and their clients retry.
func (e *exporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.quiesced[id]++
	resume = sync.OnceFunc(func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.quiesced[id]--
	})
	context.AfterFunc(ctx, resume)
	return resume, nil
}

// injectRuleFault fails a change of an export's rules on a broken machine.
func (m *machine) injectRuleFault(ctx context.Context, e drivers.Exporter, spec drivers.ExportSpec) error {
	if !m.store.isBroken.Load() {
		return nil
	}
	specs, err := e.Exports(ctx)
	if slices.ContainsFunc(specs, func(old drivers.ExportSpec) bool {
		return old.ID == spec.ID && !reflect.DeepEqual(old.Rules, spec.Rules)
	}) {
		return errFault
	}
	return err
}

func (e *exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.process.injectRuleFault(ctx, e, spec); err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.specs[spec.ID] = spec
	return []cairn.ExportLocation{{URL: fmt.Sprintf("https://%s/%s/%s", e.process.name, spec.Share, spec.ID.Snapshot)}}, nil
}

func (e *exporter) Unexport(_ context.Context, id drivers.ExportID) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.specs, id)
	return nil
}

func (e *exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.SortedFunc(maps.Values(e.specs), func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	}), nil
}

func (e *exporter) Fence(context.Context, cairn.ReplicaID, uint64) error { return nil }

// writableExport returns the share's export if clients can currently write to it on this node.
func (e *exporter) writableExport(share cairn.ShareID) (drivers.ExportSpec, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.writableExportLocked(share)
}

func (e *exporter) writableExportLocked(share cairn.ShareID) (drivers.ExportSpec, bool) {
	for _, spec := range e.specs {
		if spec.Share == share && spec.ID.Snapshot == "" && !spec.ReadOnly && e.process.guard.Check(spec.ID.Replica, spec.Epoch) == nil {
			return spec, true
		}
	}
	return drivers.ExportSpec{}, false
}

// write appends a line to the share's only file. On success it calls acknowledged before any other
// write can start on this node.
func (e *exporter) write(share cairn.ShareID, line string, acknowledged func(drivers.ExportSpec)) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	spec, ok := e.writableExportLocked(share)
	if !ok || spec.Primary != nil || e.quiesced[spec.ID] > 0 || e.process.dead.Load() {
		return fmt.Errorf("share %s: %w", share, cairn.ErrUnavailable)
	}
	store := e.process.store
	store.mu.Lock()
	defer store.mu.Unlock()
	o := store.objects[spec.ID.Replica]
	if o == nil || o.Sealed || store.hasFailed.Load() || store.hung.Load() != nil {
		return fmt.Errorf("share %s: %w", share, errFault)
	}
	o.lines += line + "\n"
	acknowledged(spec)
	return nil
}
