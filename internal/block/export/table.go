// Package export has the volumes that a block server in this process exports, and the sessions of
// their hosts. It does all that does not depend on the protocol: epochs, access levels, fencing,
// pauses and the limits of memory. The servers of NBD and NVMe add only their transports.
package export

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	blockvolume "github.com/cairn-storage/cairn/internal/block/volume"
)

// Config configures a Table.
type Config struct {
	Guard  drivers.Guard
	Logger *slog.Logger
	// StateDir is a directory outside the pools. Without it, a restart forgets a failed flush.
	StateDir string
}

// Table has the exports of one server. Together with a method Export, it is a drivers.Exporter.
type Table struct {
	Buffers Buffers
	Memory  MemoryBudget

	config  Config
	threads *semaphore.Weighted

	mu      sync.RWMutex
	volumes map[drivers.ExportID]*Volume
	named   map[string][]*Volume // the same volumes, by Name
	fences  map[cairn.ReplicaID]uint64
}

// NewTable returns a table without exports.
func NewTable(config Config) *Table {
	return &Table{
		config:  config,
		Memory:  MemoryBudget{Limit: NodeMemory},
		threads: semaphore.NewWeighted(allThreads),
		volumes: make(map[drivers.ExportID]*Volume),
		named:   make(map[string][]*Volume),
		fences:  make(map[cairn.ReplicaID]uint64),
	}
}

// CheckPool implements drivers.PoolChecker.
func (*Table) CheckPool(info drivers.Info) error {
	if !info.Volumes {
		return errors.New("the driver has no volumes")
	}
	return nil
}

// Apply starts or updates the export of a volume. The rules in spec replace all previous rules:
// when Apply returns, revoked hosts have no sessions or in-flight requests.
func (t *Table) Apply(ctx context.Context, spec drivers.ExportSpec) error {
	if err := checkSpec(spec); err != nil {
		return err
	}
	spec.Rules = slices.Clone(spec.Rules)
	current, minEpoch := t.lookup(spec.ID)
	if spec.Epoch < minEpoch {
		return fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, minEpoch, cairn.ErrStale)
	}
	if current != nil && current.isSuspended() && current.canKeepClients(spec) {
		return t.resume(ctx, current, spec)
	}
	if current != nil && current.canForgetFlushFailure(spec) {
		if err := current.discardLostWrites(ctx); err != nil {
			return err
		}
	} else if current != nil && current.canUpdateInPlace(spec) {
		if err := current.applySpec(ctx, spec); !errors.Is(err, blockvolume.ErrReplaced) {
			return err
		}
	}
	if err := t.Unexport(ctx, spec.ID); err != nil {
		return err
	}
	opened, err := t.openVolume(ctx, spec)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.volumes[spec.ID] != nil || t.fences[spec.ID.Replica] > spec.Epoch {
		opened.device.close()
		return fmt.Errorf("exported or fenced by a concurrent call: %w", cairn.ErrStale)
	}
	t.volumes[spec.ID], t.named[Name(spec)] = opened, append(t.named[Name(spec)], opened)
	return nil
}

// lookup returns the exported volume, or nil, and the lowest epoch that Apply accepts for
// id.
func (t *Table) lookup(id drivers.ExportID) (*Volume, uint64) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	v, minEpoch := t.volumes[id], t.fences[id.Replica]
	if v != nil {
		minEpoch = max(minEpoch, v.settings.Load().Spec.Epoch)
	}
	return v, minEpoch
}

// Unexport closes the volume's sessions and waits for in-flight requests. If ctx is done first,
// the volume is no longer served but stays in Exports, and the next Unexport resumes waiting.
func (t *Table) Unexport(ctx context.Context, id drivers.ExportID) error {
	v, _ := t.lookup(id)
	if v == nil {
		return nil
	}
	if err := v.shutdown(ctx); err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.volumes[id] != v {
		return nil // A concurrent call has removed the volume.
	}
	delete(t.volumes, id)
	name := Name(v.settings.Load().Spec)
	if t.named[name] = slices.DeleteFunc(t.named[name], func(other *Volume) bool { return other == v }); len(t.named[name]) == 0 {
		delete(t.named, name)
	}
	v.device.close()
	return nil
}

// Exports lists the current exports, sorted by replica and then by snapshot.
func (t *Table) Exports(context.Context) ([]drivers.ExportSpec, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	specs := make([]drivers.ExportSpec, 0, len(t.volumes))
	for _, v := range t.volumes {
		spec := v.settings.Load().Spec
		spec.Rules = slices.Clone(spec.Rules)
		specs = append(specs, spec)
	}
	slices.SortFunc(specs, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return specs, nil
}

// Fence stops serving the replica in epochs lower than the given one. It closes the sessions,
// rejects new ones, and waits for in-flight requests. Snapshots stay readable.
func (t *Table) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	t.mu.Lock()
	t.fences[id] = max(t.fences[id], below)
	v := t.volumes[drivers.ExportID{Replica: id}]
	t.mu.Unlock()
	if v == nil || v.settings.Load().Spec.Epoch >= below {
		return nil
	}
	if err := v.shutdown(ctx); err != nil {
		return fmt.Errorf("fence %s: %w", id, err)
	}
	return nil
}

// Quiesce blocks writes and flushes until resume is called or ctx is done. Reads continue. A second
// caller waits until the first one resumes.
func (t *Table) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	v, _ := t.lookup(id)
	if v == nil {
		return func() {}, nil
	}
	v.cancelAbandonedWrites(ctx)
	if err := v.writers.Acquire(ctx, allWriters); err != nil {
		return nil, fmt.Errorf("quiesce %s: writes in progress: %w: %w", id, cairn.ErrTimeout, err)
	}
	release := sync.OnceFunc(func() { v.writers.Release(allWriters) })
	stop := context.AfterFunc(ctx, release)
	return func() { stop(); release() }, nil
}

// Access is what one host may do with a volume.
type Access struct {
	Volume *Volume
	// Settings were current when the host got its Level.
	Settings *Settings
	Level    Level
	// Verifier is a token that changes each time the device is opened, so that hosts can detect lost
	// writes. While it is unchanged, an acknowledged write is either retained or makes every later
	// flush fail.
	Verifier string
}

// Find returns the access that the matching rules grant to the volume or snapshot with the name. Its
// Volume is nil if this node does not export that, or no rule matches.
func (t *Table) Find(name string, matches func(*cairn.AccessRule) bool) (best Access) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, v := range t.named[name] {
		current := v.settings.Load()
		granted := LevelOf(current.Spec, matches)
		if granted != LevelNone && v.isOpen() && (best.Volume == nil || isPreferred(current.Spec, best.Settings.Spec)) {
			best = Access{Volume: v, Settings: current, Level: granted, Verifier: v.verifier}
		}
	}
	return best
}

// isPreferred chooses the active one if this node has two replicas of a volume.
func isPreferred(spec, other drivers.ExportSpec) bool {
	if IsReadOnly(spec) != IsReadOnly(other) {
		return IsReadOnly(other)
	}
	return spec.Epoch > other.Epoch
}
