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
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// Door is a target with the disk behind it.
type Door struct {
	Target
	Disk Disk
	Root string // a file or a block device
	Size int64  // of what hosts see; a device may be larger
	// SectorSize is the logical block size that hosts see, in bytes. 0 leaves it to the server.
	SectorSize int64
	// DeviceSectorSize is the logical block size of Root if it is a block device, and 0 for a file.
	DeviceSectorSize int64
	// FileID identifies the inode or device at Root. It changes when a revert replaces the disk.
	FileID string
	// Epoch of the role in which it is served: no session outlives it.
	Epoch uint64
}

// Server is a program that speaks iSCSI. It is called for one volume at a time, and for several at once.
type Server interface {
	// Open lets in exactly the hosts of the door. One that is open under that name has the same disk, size and epoch; sessions of hosts that
	// are not in it any more have ended when Open returns, and those of the others go on.
	Open(ctx context.Context, door Door) error
	// Shut takes a door away, and returns when no request is in progress there. Of what is not open it succeeds.
	Shut(ctx context.Context, name string) error
}

// Pauser is a Server that keeps a target's disk, and with it the SCSI persistent reservations,
// until Shut. Its Open also resumes a paused target, and accepts a larger size for an open one.
type Pauser interface {
	// Pause closes the target's sessions and rejects logins until the next Open. It returns when no
	// request is in progress. It succeeds for a target that is not open.
	Pause(ctx context.Context, name string) error
}

// Config is what an exporter needs from its node.
type Config struct {
	Server Server
	// Portals are where hosts reach the node, the preferred one first.
	Portals []netip.AddrPort
	// Listen are the addresses that the server listens on: service addresses need one that stands for all.
	Listen  []netip.AddrPort
	Secrets Secrets
	Guard   drivers.Guard
	Logger  *slog.Logger
}

// Exporter implements drivers.Exporter with a Server. It asks the guard when something is exported; for the rest, Fence has to be called.
type Exporter struct {
	config Config
	calls  calls.Calls // one at a time for each disk

	mu     sync.Mutex
	served map[drivers.ExportID]*export
	fences map[cairn.ReplicaID]uint64
}

// export is what was asked for last, and what may be open for it.
type export struct {
	spec    drivers.ExportSpec
	doors   []Door
	settled bool // all of it is as asked for
	paused  bool // by Quiesce, and not exported since
}

var (
	_ drivers.Exporter    = (*Exporter)(nil)
	_ drivers.PoolChecker = (*Exporter)(nil)
	_ drivers.Quiescer    = (*Exporter)(nil)
)

// NewExporter returns an exporter that serves nothing yet.
func NewExporter(config Config) *Exporter {
	return &Exporter{config: config, served: make(map[drivers.ExportID]*export), fences: make(map[cairn.ReplicaID]uint64)}
}

// Close ends the server, if it is one that Cairn has started.
func (e *Exporter) Close() error {
	if closer, ok := e.config.Server.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

// CheckPool implements drivers.PoolChecker.
func (*Exporter) CheckPool(info drivers.Info) error {
	if !info.Volumes {
		return errors.New("the driver has no volumes")
	}
	return nil
}

// Export serves spec to its hosts. They see a new size after a rescan.
//
// Errors: cairn.ErrInvalid and cairn.ErrNotSupported for a spec that cannot be served, cairn.ErrNotFound if Root is certainly absent,
// cairn.ErrPrecondition if it is smaller than the volume, cairn.ErrStale for an epoch below the one that is served or fenced. The guard's
// error if it refuses.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	targets, err := Targets(spec, e.config.Secrets)
	if err == nil {
		err = e.reachable(spec)
	}
	if err == nil {
		err = e.config.Guard.Check(spec.ID.Replica, spec.Epoch)
	}
	if err == nil {
		spec.Rules = slices.Clone(spec.Rules)
		err = e.serve(ctx, spec, targets)
	}
	if err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	return Locations(spec, e.config.Portals), nil
}

// reachable refuses a service address that nobody would answer at.
func (e *Exporter) reachable(spec drivers.ExportSpec) error {
	address := spec.Address.Addr()
	if address.IsValid() && !slices.ContainsFunc(e.config.Listen, func(at netip.AddrPort) bool { return at.Addr().IsUnspecified() && at.Addr().Is4() == address.Is4() }) {
		return fmt.Errorf("service address %s: this node's iscsi.listen names single addresses; remove it, or set it to all of them, such as 0.0.0.0:%d: %w", address, Port, cairn.ErrNotSupported)
	}
	return nil
}

// do is alone with a disk. What hangs with it is left behind when the context ends, and keeps others out.
func (e *Exporter) do(ctx context.Context, of drivers.ExportSpec, f func() error) error {
	_, err := calls.Do(ctx, &e.calls, idOf(of), func() (struct{}, error) { return struct{}{}, f() })
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, cairn.ErrTimeout) {
		err = fmt.Errorf("%w: %w", cairn.ErrTimeout, err)
	}
	return err
}

// serve takes away first, for the disk may not answer.
func (e *Exporter) serve(ctx context.Context, spec drivers.ExportSpec, targets []Target) error {
	x, err := e.enter(spec)
	if err != nil {
		return err
	}
	err = e.do(ctx, spec, func() error {
		x.paused = false
		if err := e.evict(ctx, spec); err != nil {
			return err
		}
		return x.narrow(ctx, e.config.Server, spec, targets)
	})
	if err != nil {
		return err
	}
	disk, err := calls.Do(ctx, &e.calls, "", func() (geometry, error) { return measure(spec) })
	if err != nil {
		return err
	}
	return e.do(ctx, spec, func() error {
		if err := e.current(x, spec); err != nil {
			return err
		}
		wanted := make([]Door, len(targets))
		for i, target := range targets {
			wanted[i] = Door{
				Target: target, Disk: DiskOf(spec), Root: spec.Root, FileID: disk.fileID, Epoch: spec.Epoch,
				Size: disk.size, SectorSize: spec.SectorSize, DeviceSectorSize: disk.deviceSectorSize,
			}
		}
		_, grows := e.config.Server.(Pauser)
		if err := x.shut(ctx, e.config.Server, func(old Door) bool { return old.Size > disk.size || old.Size < disk.size && !grows }); err != nil {
			return err
		}
		if err := x.open(ctx, e.config.Server, wanted); err != nil {
			return err
		}
		return e.settle(x, spec)
	})
}

// enter notes what is asked for. Until it is settled it is listed without hosts.
func (e *Exporter) enter(spec drivers.ExportSpec) (*export, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x, floor := e.served[spec.ID], e.fence(spec.ID)
	if x != nil {
		floor = max(floor, x.spec.Epoch)
	}
	for _, other := range e.served {
		if idOf(other.spec) == idOf(spec) && other.spec.ID != spec.ID && other.spec.Epoch > spec.Epoch {
			floor = other.spec.Epoch
		}
	}
	if spec.Epoch < floor {
		return nil, fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, floor, cairn.ErrStale)
	}
	if x == nil {
		x = &export{}
		e.served[spec.ID] = x
	}
	x.spec, x.settled = spec, false
	return x, nil
}

// fence is the lowest epoch in which the replica may be served. Snapshots do not change.
func (e *Exporter) fence(id drivers.ExportID) uint64 {
	if id.Snapshot != "" {
		return 0
	}
	return e.fences[id.Replica]
}

// current returns nil while nobody has fenced or withdrawn what this call serves.
func (e *Exporter) current(x *export, spec drivers.ExportSpec) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.served[spec.ID] != x || spec.Epoch < e.fence(spec.ID) {
		return fmt.Errorf("another call has withdrawn or fenced it in the meantime: %w", cairn.ErrStale)
	}
	return nil
}

// settle notes that all is as asked for. A fence that came meanwhile waits to shut it.
func (e *Exporter) settle(x *export, spec drivers.ExportSpec) error {
	err := e.current(x, spec)
	e.mu.Lock()
	defer e.mu.Unlock()
	x.settled = err == nil
	return err
}

// evict shuts the doors of another replica of the volume on this node, which has given way.
func (e *Exporter) evict(ctx context.Context, spec drivers.ExportSpec) error {
	e.mu.Lock()
	var others []*export
	for id, other := range e.served {
		if id != spec.ID && idOf(other.spec) == idOf(spec) {
			others = append(others, other)
			other.settled = false
		}
	}
	e.mu.Unlock()
	for _, other := range others {
		if err := other.shut(ctx, e.config.Server, all); err != nil {
			return err
		}
	}
	return nil
}

func all(Door) bool { return true }

// narrow ends the sessions of hosts that may not go on: those without a rule, and all if the role or the disk is another one.
func (x *export) narrow(ctx context.Context, server Server, spec drivers.ExportSpec, targets []Target) error {
	for i := len(x.doors) - 1; i >= 0; i-- {
		door := x.doors[i]
		var stay []Host
		if at := slices.IndexFunc(targets, func(t Target) bool { return t.Name == door.Name }); at >= 0 && door.Root == spec.Root && door.Epoch == spec.Epoch {
			stay = slices.DeleteFunc(slices.Clone(door.Hosts), func(h Host) bool { return !slices.Contains(targets[at].Hosts, h) })
		}
		switch {
		case len(stay) == 0:
			if err := x.shut(ctx, server, func(d Door) bool { return d.Name == door.Name }); err != nil {
				return err
			}
		case len(stay) < len(door.Hosts):
			door.Hosts = stay
			if err := server.Open(ctx, door); err != nil {
				return err
			}
			x.doors[i] = door
		}
	}
	return nil
}

func (x *export) shut(ctx context.Context, server Server, which func(Door) bool) error {
	for _, door := range slices.Clone(x.doors) {
		if !which(door) {
			continue
		}
		if err := server.Shut(ctx, door.Name); err != nil {
			return err
		}
		x.doors = slices.DeleteFunc(x.doors, func(d Door) bool { return d.Name == door.Name })
	}
	return nil
}

func (x *export) open(ctx context.Context, server Server, wanted []Door) error {
	for _, door := range wanted {
		x.doors = append(slices.DeleteFunc(x.doors, func(d Door) bool { return d.Name == door.Name }), door)
		if err := server.Open(ctx, door); err != nil {
			return err
		}
	}
	return nil
}

// pause stops all requests. A server that cannot pause loses its reservations.
func (x *export) pause(ctx context.Context, server Server) error {
	stop := server.Shut
	if pauser, ok := server.(Pauser); ok {
		stop = pauser.Pause
	}
	x.paused = true
	for _, door := range x.doors {
		if err := stop(ctx, door.Name); err != nil {
			return err
		}
	}
	return nil
}

// Unexport ends the sessions of all hosts, and returns when no request is in progress.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	x, spec := e.find(id)
	if x == nil {
		return nil
	}
	err := e.do(ctx, spec, func() error {
		if err := x.shut(ctx, e.config.Server, all); err != nil {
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

func (e *Exporter) find(id drivers.ExportID) (*export, drivers.ExportSpec) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if x := e.served[id]; x != nil {
		return x, x.spec
	}
	return nil, drivers.ExportSpec{}
}

// Exports lists what is served, in order of replica, then snapshot. What could not be served as it was asked for is listed without hosts.
func (e *Exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	specs := make([]drivers.ExportSpec, 0, len(e.served))
	for _, x := range e.served {
		spec := x.spec
		if spec.Rules = slices.Clone(spec.Rules); !x.settled {
			spec.Rules = nil
		}
		specs = append(specs, spec)
	}
	slices.SortFunc(specs, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return specs, nil
}

// Fence ends every session of a lower epoch, lets no new one in, and returns when no request is in progress. Snapshots are read on.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	e.mu.Lock()
	e.fences[id] = max(e.fences[id], below)
	e.mu.Unlock()
	x, spec := e.find(drivers.ExportID{Replica: id})
	if x == nil || spec.Epoch >= below {
		return nil
	}
	err := e.do(ctx, spec, func() error {
		e.mu.Lock()
		x.settled = x.settled && x.spec.Epoch >= below
		e.mu.Unlock()
		return x.shut(ctx, e.config.Server, func(d Door) bool { return d.Epoch < below })
	})
	if err != nil {
		return fmt.Errorf("fence %s: %w", id, err)
	}
	return nil
}

// resumeTimeout bounds how long the end of a pause takes.
const resumeTimeout = 30 * time.Second

// Quiesce ends the sessions, whose hosts wait and log in again when resume has been called: a pause of some seconds, that is for a snapshot
// now and then.
func (e *Exporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	x, spec := e.find(id)
	if x == nil {
		return func() {}, nil
	}
	if err := e.do(ctx, spec, func() error { return x.pause(ctx, e.config.Server) }); err != nil {
		e.unsettle(x) // some hosts may be locked out already
		return nil, fmt.Errorf("quiesce %s: %w", id, err)
	}
	reopen := sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resumeTimeout)
		defer cancel()
		if err := e.do(ctx, spec, func() error { return e.reopen(ctx, x, spec) }); err != nil {
			e.config.Logger.Error("a volume is not served again after a snapshot", "volume", idOf(spec), "error", err)
		}
	})
	stop := context.AfterFunc(ctx, reopen)
	return func() { stop(); reopen() }, nil
}

func (e *Exporter) reopen(ctx context.Context, x *export, spec drivers.ExportSpec) error {
	if e.current(x, spec) != nil || !x.paused {
		return nil // another call has decided what is served
	}
	x.paused = false
	err := x.open(ctx, e.config.Server, slices.Clone(x.doors))
	if err != nil {
		e.unsettle(x)
	}
	return err
}

// unsettle has the volume listed without hosts, so that it is exported again.
func (e *Exporter) unsettle(x *export) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x.settled = false
}
