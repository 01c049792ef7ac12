package iscsi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	blockvolume "github.com/cairn-storage/cairn/internal/block/volume"
)

// Config configures an Exporter.
type Config struct {
	Server Server
	// Fabric derives the targets and their locations. If it is nil, they are those of iSCSI over TCP.
	Fabric Fabric
	// Portals are the addresses at which hosts reach the node, with the preferred one first.
	Portals []netip.AddrPort
	// Listen holds the server's listen addresses. Service addresses require a wildcard address.
	Listen  []netip.AddrPort
	Secrets Secrets
	Guard   drivers.Guard
	Logger  *slog.Logger
	// ConnectDevice creates the device for a spec with a Primary or a Rate. Nil rejects such specs.
	ConnectDevice func(context.Context, drivers.ExportSpec) (Device, error)
	// Registrations, if not nil, preserves the reservations of synchronous volumes.
	Registrations RegistrationStore
}

// Exporter implements drivers.Exporter on top of a Server. It checks the node's right to serve
// (drivers.Guard) only in Export, so the caller must use Fence to stop a running export.
type Exporter struct {
	config Config
	calls  calls.Calls // serializes the operations on each disk
	// stopChecking is nil until StartChecking is called.
	stopChecking func()

	mu     sync.Mutex
	served map[drivers.ExportID]*export
	fences map[cairn.ReplicaID]uint64
}

// export holds the most recently requested spec and the targets that may exist for it.
type export struct {
	spec      drivers.ExportSpec
	targets   []TargetConfig
	isApplied bool // whether the targets match spec
	paused    bool // whether Quiesce has paused the export since the last Export

	source source
	device Device // nil unless a volume that needs one has targets
	// isDisconnected is set while hosts are locked out because their requests had to be failed.
	isDisconnected atomic.Bool

	recorder *recorder // nil unless the reservations of a writable target are stored
}

var (
	_ drivers.Exporter    = (*Exporter)(nil)
	_ drivers.PoolChecker = (*Exporter)(nil)
	_ drivers.Quiescer    = (*Exporter)(nil)
)

// NewExporter returns an exporter without exports.
func NewExporter(config Config) *Exporter {
	if config.Fabric == nil {
		config.Fabric = tcp{}
	}
	return &Exporter{config: config, served: make(map[drivers.ExportID]*export), fences: make(map[cairn.ReplicaID]uint64)}
}

// Close stops serving the volumes with a Device, and closes the Server if it implements io.Closer.
func (e *Exporter) Close() error {
	if e.stopChecking != nil {
		e.stopChecking()
	}
	err := e.unexportDevices()
	if closer, ok := e.config.Server.(io.Closer); ok {
		return errors.Join(err, closer.Close())
	}
	return err
}

// CheckPool implements drivers.PoolChecker.
func (*Exporter) CheckPool(info drivers.Info) error {
	if !info.Volumes {
		return errors.New("the driver has no volumes")
	}
	return nil
}

// Export starts or updates the export of a volume. Hosts see a new size after a rescan.
//
// It returns cairn.ErrInvalid or cairn.ErrNotSupported for a spec that cannot be served,
// cairn.ErrNotFound if Root definitely does not exist, cairn.ErrPrecondition if Root is smaller
// than the volume, cairn.ErrStale for an epoch below the exported or fenced one, and the guard's
// error if the guard rejects the export.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	targets, err := e.config.Fabric.Targets(spec, e.config.Secrets)
	if err == nil {
		err = cmp.Or(e.checkServiceAddress(spec), e.checkCanHaveDevice(spec))
	}
	if err == nil {
		err = e.config.Guard.Check(spec.ID.Replica, spec.Epoch)
	}
	if err == nil {
		spec.Rules = slices.Clone(spec.Rules)
		err = e.applySpec(ctx, spec, targets)
	}
	if err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	return e.config.Fabric.Locations(spec, e.config.Portals), nil
}

// checkServiceAddress rejects a service address on which the server would not listen.
func (e *Exporter) checkServiceAddress(spec drivers.ExportSpec) error {
	address := spec.Address.Addr()
	if address.IsValid() && !slices.ContainsFunc(e.config.Listen, func(at netip.AddrPort) bool { return at.Addr().IsUnspecified() && at.Addr().Is4() == address.Is4() }) {
		return fmt.Errorf("service address %s: this node's iscsi.listen names single addresses; remove it, or set it to all of them, such as 0.0.0.0:%d: %w", address, Port, cairn.ErrNotSupported)
	}
	return nil
}

// withDiskLock runs f with exclusive access to the volume's disk. If ctx is done first, it returns,
// but f keeps running and blocks other calls for that disk.
func (e *Exporter) withDiskLock(ctx context.Context, spec drivers.ExportSpec, f func() error) error {
	_, err := calls.Do(ctx, &e.calls, diskID(spec), func() (struct{}, error) { return struct{}{}, f() })
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, cairn.ErrTimeout) {
		err = fmt.Errorf("%w: %w", cairn.ErrTimeout, err)
	}
	return err
}

// applySpec makes the volume's targets match spec. It revokes access before it inspects the disk,
// which may hang.
func (e *Exporter) applySpec(ctx context.Context, spec drivers.ExportSpec, targets []Target) error {
	x, err := e.registerExport(spec)
	if err != nil {
		return err
	}
	err = e.withDiskLock(ctx, spec, func() error {
		x.paused = false
		if err := e.evictOtherReplicas(ctx, spec); err != nil {
			return err
		}
		if err := x.removeIncompleteTargets(ctx, e.config.Server); err != nil {
			return err
		}
		if err := x.switchSource(ctx, e.config.Server, spec); err != nil {
			return err
		}
		return x.revokeAccess(ctx, e.config.Server, spec, targets)
	})
	if err != nil {
		return err
	}
	disk, err := calls.Do(ctx, &e.calls, "", func() (geometry, error) { return inspectDisk(spec) })
	if err != nil {
		return err
	}
	return e.withDiskLock(ctx, spec, func() error {
		if err := e.checkNotFencedOrRemoved(x, spec); err != nil {
			return err
		}
		wanted := make([]TargetConfig, len(targets))
		for i, target := range targets {
			wanted[i] = TargetConfig{
				Target: target, Disk: DiskOf(spec), Root: blockvolume.TargetPath(spec), FileID: disk.fileID, Replica: spec.ID.Replica, Epoch: spec.Epoch,
				Size: disk.size, SectorSize: spec.SectorSize, DeviceSectorSize: disk.deviceSectorSize,
			}
		}
		_, canGrow := e.config.Server.(Pauser)
		if err := x.removeTargets(ctx, e.config.Server, func(old TargetConfig) bool { return old.Size > disk.size || old.Size < disk.size && !canGrow }); err != nil {
			return err
		}
		if needsDevice(spec) {
			if err := e.prepareReservations(ctx, x, spec, wanted); err != nil {
				return err
			}
			if err := e.routeThroughDevice(ctx, x, spec, wanted); err != nil {
				return err
			}
		}
		if spec.Primary != nil {
			e.ensureRecorder(x, spec, wanted)
		}
		if err := x.openTargets(ctx, e.config.Server, wanted); err != nil {
			return err
		}
		return e.markSpecApplied(x, spec)
	})
}

// registerExport checks the epoch and records spec as the desired state of the export. Until
// markSpecApplied succeeds, Exports lists the export without rules.
func (e *Exporter) registerExport(spec drivers.ExportSpec) (*export, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x, lowest := e.served[spec.ID], e.minEpoch(spec.ID)
	if x != nil {
		lowest = max(lowest, x.spec.Epoch)
	}
	for _, other := range e.served {
		if diskID(other.spec) == diskID(spec) && other.spec.ID != spec.ID && other.spec.Epoch > spec.Epoch {
			lowest = other.spec.Epoch
		}
	}
	if spec.Epoch < lowest {
		return nil, fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, lowest, cairn.ErrStale)
	}
	if x == nil {
		x = &export{}
		e.served[spec.ID] = x
	}
	x.spec, x.isApplied = spec, false
	return x, nil
}

// minEpoch returns the lowest epoch in which id may be exported. Snapshots are immutable and are
// never fenced.
func (e *Exporter) minEpoch(id drivers.ExportID) uint64 {
	if id.Snapshot != "" {
		return 0
	}
	return e.fences[id.Replica]
}

// checkNotFencedOrRemoved returns cairn.ErrStale if a concurrent call has fenced or removed the
// export.
func (e *Exporter) checkNotFencedOrRemoved(x *export, spec drivers.ExportSpec) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.served[spec.ID] != x || spec.Epoch < e.minEpoch(spec.ID) {
		return fmt.Errorf("unexported or fenced by a concurrent call: %w", cairn.ErrStale)
	}
	return nil
}

// markSpecApplied records that the targets match spec, unless the export was fenced meanwhile. In
// that case Fence is waiting for the disk lock and will remove the targets.
func (e *Exporter) markSpecApplied(x *export, spec drivers.ExportSpec) error {
	err := e.checkNotFencedOrRemoved(x, spec)
	e.mu.Lock()
	defer e.mu.Unlock()
	x.isApplied = err == nil
	return err
}

// evictOtherReplicas removes the targets of the volume's other replicas on this node, which the
// replica in spec supersedes.
func (e *Exporter) evictOtherReplicas(ctx context.Context, spec drivers.ExportSpec) error {
	e.mu.Lock()
	var others []*export
	for id, other := range e.served {
		if id != spec.ID && diskID(other.spec) == diskID(spec) {
			others = append(others, other)
			other.isApplied = false
		}
	}
	e.mu.Unlock()
	for _, other := range others {
		if err := other.removeTargets(ctx, e.config.Server, matchAll); err != nil {
			return err
		}
	}
	return nil
}

// Unexport closes the sessions of all hosts and waits for their in-flight requests.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	x, spec := e.lookupExport(id)
	if x == nil {
		return nil
	}
	err := e.withDiskLock(ctx, spec, func() error {
		if err := x.removeTargets(ctx, e.config.Server, matchAll); err != nil {
			return err
		}
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.served[id] == x {
			delete(e.served, id)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	return nil
}

func (e *Exporter) lookupExport(id drivers.ExportID) (*export, drivers.ExportSpec) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if x := e.served[id]; x != nil {
		return x, x.spec
	}
	return nil, drivers.ExportSpec{}
}

// Exports lists the current exports, sorted by replica and then by snapshot. An export that was not
// fully applied is listed without rules.
func (e *Exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	specs := make([]drivers.ExportSpec, 0, len(e.served))
	for _, x := range e.served {
		spec := x.spec
		if spec.Rules = slices.Clone(spec.Rules); !x.isApplied || x.isDisconnected.Load() {
			spec.Rules = nil
		}
		specs = append(specs, spec)
	}
	slices.SortFunc(specs, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return specs, nil
}

// Fence stops serving the replica in epochs lower than the given one. It closes the sessions,
// rejects new ones, and waits for in-flight requests. Snapshots stay readable.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	e.mu.Lock()
	e.fences[id] = max(e.fences[id], below)
	e.mu.Unlock()
	x, spec := e.lookupExport(drivers.ExportID{Replica: id})
	if x == nil || spec.Epoch >= below {
		return nil
	}
	err := e.withDiskLock(ctx, spec, func() error {
		e.mu.Lock()
		x.isApplied = x.isApplied && x.spec.Epoch >= below
		e.mu.Unlock()
		return x.removeTargets(ctx, e.config.Server, func(d TargetConfig) bool { return d.Epoch < below })
	})
	if err != nil {
		return fmt.Errorf("fence %s: %w", id, err)
	}
	return nil
}
