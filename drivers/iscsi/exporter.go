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
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	blockvolume "github.com/cairn-storage/cairn/internal/block/volume"
)

// TargetConfig describes an iSCSI target and the disk that it exports.
type TargetConfig struct {
	Target
	Disk Disk
	Root string // path of the backing file or block device
	Size int64  // size that hosts see, in bytes; Root may be larger
	// SectorSize is the logical block size that hosts see, in bytes. 0 leaves it to the server.
	SectorSize int64
	// DeviceSectorSize is the logical block size of Root if it is a block device, and 0 for a file.
	DeviceSectorSize int64
	// FileID identifies the inode or device at Root. It changes when a revert replaces the disk.
	FileID string
	// Replica is the replica that has the disk.
	Replica cairn.ReplicaID
	// Epoch is the epoch of the replica's role. All sessions are closed when it changes.
	Epoch uint64
	// IsMirrored is set if Root is a Device, and CanZero if that can zero a range.
	IsMirrored, CanZero bool
	// Registrations has the stored SCSI persistent reservations, for a Restorer.
	Registrations []cairn.Registration
}

// Server is an iSCSI target implementation, such as LIO or tgtd. Calls for one volume are
// serialized. Calls for different volumes may be concurrent.
type Server interface {
	// Open creates or updates a target so that it admits exactly the configured hosts. The caller
	// guarantees that an existing target of that name has the same disk, size and epoch. When Open
	// returns, the sessions of removed hosts are closed. The other hosts keep their access.
	Open(ctx context.Context, cfg TargetConfig) error
	// Shut removes a target and waits for its in-flight requests. It succeeds if the target does
	// not exist.
	Shut(ctx context.Context, name string) error
}

// Pauser is an optional interface of a Server that can stop a target's I/O without losing its SCSI
// persistent reservations. The server keeps the target's disk until the Shut method is called. Its
// Open method must also resume a paused target, and accept a larger size for an open target.
type Pauser interface {
	// Pause closes the target's sessions and rejects logins until the next Open. It returns when no
	// request is in progress. It succeeds for a target that is not open.
	Pause(ctx context.Context, name string) error
}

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
	// ConnectDevice creates the device for a spec with a Primary. Nil rejects such specs.
	ConnectDevice func(context.Context, drivers.ExportSpec) (Device, error)
	// Registrations, if not nil, preserves the reservations of synchronous volumes.
	Registrations RegistrationStore
}

// Exporter implements drivers.Exporter on top of a Server. It checks the node's right to serve
// (drivers.Guard) only in Export, so the caller must use Fence to stop a running export.
type Exporter struct {
	config Config
	calls  calls.Calls // serializes the operations on each disk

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
	device Device // nil unless a synchronous volume has targets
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

// Close stops serving synchronous volumes, and closes the Server if it implements io.Closer.
func (e *Exporter) Close() error {
	err := e.unexportMirrored()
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
		err = cmp.Or(e.checkServiceAddress(spec), e.checkPrimary(spec))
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
		if spec.Primary != nil {
			if err := e.prepareReservations(ctx, x, spec, wanted); err != nil {
				return err
			}
			if err := e.routeThroughDevice(ctx, x, spec, wanted); err != nil {
				return err
			}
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

func matchAll(TargetConfig) bool { return true }

// revokeAccess closes the sessions of hosts that have no rule any more. If the epoch or the disk
// has changed, it closes all sessions.
func (x *export) revokeAccess(ctx context.Context, server Server, spec drivers.ExportSpec, targets []Target) error {
	for i := len(x.targets) - 1; i >= 0; i-- {
		cfg := x.targets[i]
		var remaining []Host
		if at := slices.IndexFunc(targets, func(t Target) bool { return t.Name == cfg.Name }); at >= 0 && (cfg.IsMirrored || cfg.Root == spec.Root) && cfg.Epoch == spec.Epoch {
			remaining = slices.DeleteFunc(slices.Clone(cfg.Hosts), func(h Host) bool { return !slices.Contains(targets[at].Hosts, h) })
		}
		switch {
		case len(remaining) == 0:
			if err := x.removeTargets(ctx, server, func(d TargetConfig) bool { return d.Name == cfg.Name }); err != nil {
				return err
			}
		case len(remaining) < len(cfg.Hosts):
			// Open would wait for requests that may never complete.
			if pauser, ok := server.(Pauser); ok && cfg.IsMirrored {
				if err := x.stopTarget(ctx, server, pauser.Pause, cfg.Name); err != nil {
					return err
				}
			}
			cfg.Hosts = remaining
			if err := x.openTarget(ctx, server, cfg); err != nil {
				return err
			}
			x.targets[i] = cfg
		}
	}
	return nil
}

func (x *export) removeTargets(ctx context.Context, server Server, match func(TargetConfig) bool) error {
	for _, cfg := range slices.Clone(x.targets) {
		if !match(cfg) {
			continue
		}
		if err := x.shutTarget(ctx, server, cfg); err != nil {
			return err
		}
		x.targets = slices.DeleteFunc(x.targets, func(d TargetConfig) bool { return d.Name == cfg.Name })
	}
	return x.closeUnusedDevice()
}

func (x *export) openTargets(ctx context.Context, server Server, wanted []TargetConfig) error {
	for _, cfg := range wanted {
		x.targets = append(slices.DeleteFunc(x.targets, func(d TargetConfig) bool { return d.Name == cfg.Name }), cfg)
		if err := x.openTarget(ctx, server, cfg); err != nil {
			return err
		}
	}
	x.isDisconnected.Store(false)
	return nil
}

// pauseTargets stops all I/O on the export's targets. If the server is not a Pauser, it removes the
// targets, which loses their reservations.
func (x *export) pauseTargets(ctx context.Context, server Server) error {
	stop := server.Shut
	if pauser, ok := server.(Pauser); ok {
		stop = pauser.Pause
	}
	x.paused = true
	for _, cfg := range x.targets {
		if err := x.stopTarget(ctx, server, stop, cfg.Name); err != nil {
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

// resumeTimeout limits how long resuming a quiesced volume may take.
const resumeTimeout = 30 * time.Second

// Quiesce closes the volume's sessions. The hosts wait and log in again after resume is called. The
// pause lasts several seconds, so it suits only occasional snapshots.
func (e *Exporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	x, spec := e.lookupExport(id)
	if x == nil {
		return func() {}, nil
	}
	if err := e.withDiskLock(ctx, spec, func() error { return x.pauseTargets(ctx, e.config.Server) }); err != nil {
		// The failed pause may have locked out some hosts, so make the caller export the volume
		// again.
		e.markNeedsReexport(x)
		return nil, fmt.Errorf("quiesce %s: %w", id, err)
	}
	reopen := sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resumeTimeout)
		defer cancel()
		if err := e.withDiskLock(ctx, spec, func() error { return e.resumeTargets(ctx, x, spec) }); err != nil {
			e.config.Logger.Error("cannot resume the export of a volume after a snapshot", "volume", diskID(spec), "error", err)
		}
	})
	stop := context.AfterFunc(ctx, reopen)
	return func() { stop(); reopen() }, nil
}

func (e *Exporter) resumeTargets(ctx context.Context, x *export, spec drivers.ExportSpec) error {
	if e.checkNotFencedOrRemoved(x, spec) != nil || !x.paused {
		return nil // Another call has changed the export since the pause.
	}
	x.paused = false
	err := x.openTargets(ctx, e.config.Server, slices.Clone(x.targets))
	if err != nil {
		e.markNeedsReexport(x)
	}
	return err
}

// markNeedsReexport makes Exports list the volume without rules, so that the caller exports it
// again.
func (e *Exporter) markNeedsReexport(x *export) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x.isApplied = false
}
