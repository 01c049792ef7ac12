// Package nbd exports volumes, which are files or block devices, over NBD. It implements the fixed
// newstyle protocol of github.com/NetworkBlockDevice/nbd, with TLS, structured replies and block
// status.
//
// NBD has no passwords, so a client sends its secret in the export name, "<volume>/<secret>". The
// client is admitted if an access rule has that secret. The name is sent over TLS, unless the
// configuration allows plaintext. Secrets of letters, digits, "-" and "_" need no escaping in any
// client, so an export location followed by "/" and the secret is a valid URI.
//
// When a change of the rules, role, epoch or node lease revokes a client's access, the server
// closes the connection instead of replying with an error. A client that can reconnect then retries
// its requests at the volume's current location.
//
// The package leaves lease checks to drivers.Guard. It does not depend on how pools store volumes
// or how secrets are issued.
package nbd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	blockvolume "github.com/cairn-storage/cairn/internal/block/volume"
)

// Config configures an Exporter.
type Config struct {
	// Host and Port are the address at which clients reach the node.
	Host string
	Port int
	// TLS is the server's TLS configuration; nil disables TLS. Rules of kind "cert" work only if it
	// requests client certificates.
	TLS *tls.Config
	// Plain permits clients without TLS, which exposes their secrets and data on the network.
	Plain  bool
	Guard  drivers.Guard
	Logger *slog.Logger
	// Forwarding lets clients reach other nodes' volumes through this node; nil disables it.
	Forwarding *Forwarding
	// StateDir is a directory outside the pools. Without it, a restart forgets a failed flush.
	StateDir string
}

// Exporter implements drivers.Exporter and drivers.Quiescer. Clients are handled only by Serve and
// ServeConn.
type Exporter struct {
	config  Config
	buffers buffers
	memory  memoryBudget
	threads *semaphore.Weighted
	hosts   sync.Map // has a *Host as the key for each connection

	mu      sync.RWMutex
	volumes map[drivers.ExportID]*volume
	fences  map[cairn.ReplicaID]uint64
}

var (
	_ drivers.Exporter = (*Exporter)(nil)
	_ drivers.Quiescer = (*Exporter)(nil)
)

// New returns an exporter without exports. It returns cairn.ErrInvalid if config allows neither TLS
// nor plaintext.
func New(config Config) (*Exporter, error) {
	if config.TLS == nil && !config.Plain {
		return nil, fmt.Errorf("nbd: neither TLS nor plain connections are allowed: %w", cairn.ErrInvalid)
	}
	return &Exporter{
		config:  config,
		memory:  memoryBudget{limit: nodeMemory},
		threads: semaphore.NewWeighted(allThreads),
		volumes: make(map[drivers.ExportID]*volume),
		fences:  make(map[cairn.ReplicaID]uint64),
	}, nil
}

// Export starts or updates the export of a volume. The rules in spec replace all previous rules:
// when Export returns, revoked clients have no connections or in-flight requests. Clients see a
// larger size when they reconnect.
//
// It returns cairn.ErrInvalid or cairn.ErrNotSupported for a spec that cannot be served,
// cairn.ErrNotFound if Root definitely does not exist, cairn.ErrPrecondition if Root is smaller
// than the volume, cairn.ErrInUse if this host uses the device, and cairn.ErrStale for an epoch
// below the exported or fenced one.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.export(ctx, spec); err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	locations := []cairn.ExportLocation{{URL: e.exportURL(spec), Preferred: !isReadOnly(spec), ReadOnly: isReadOnly(spec)}}
	if spec.Address.IsValid() {
		// The last location always names this node, so that a relay can tell when the volume moves.
		spec.Address = netip.Prefix{}
		locations = append(locations, cairn.ExportLocation{URL: e.exportURL(spec), ReadOnly: isReadOnly(spec)})
	}
	return locations, nil
}

func (e *Exporter) export(ctx context.Context, spec drivers.ExportSpec) error {
	if err := checkSpec(spec); err != nil {
		return err
	}
	spec.Rules = slices.Clone(spec.Rules)
	current, minEpoch := e.lookupExport(spec.ID)
	if spec.Epoch < minEpoch {
		return fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, minEpoch, cairn.ErrStale)
	}
	if current != nil && current.isSuspended() && current.canKeepClients(spec) {
		return e.resume(ctx, current, spec)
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
	if err := e.Unexport(ctx, spec.ID); err != nil {
		return err
	}
	opened, err := e.openVolume(ctx, spec)
	if err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.volumes[spec.ID] != nil || e.fences[spec.ID.Replica] > spec.Epoch {
		opened.device.close()
		return fmt.Errorf("exported or fenced by a concurrent call: %w", cairn.ErrStale)
	}
	e.volumes[spec.ID] = opened
	return nil
}

func (e *Exporter) exportURL(spec drivers.ExportSpec) string {
	scheme, host := "nbds", e.config.Host
	if e.config.TLS == nil {
		scheme = "nbd"
	}
	if spec.Address.IsValid() {
		host = spec.Address.Addr().String()
	}
	return scheme + "://" + net.JoinHostPort(host, strconv.Itoa(e.config.Port)) + "/" + exportName(spec)
}

// lookupExport returns the exported volume, or nil, and the lowest epoch that Export accepts for
// id.
func (e *Exporter) lookupExport(id drivers.ExportID) (*volume, uint64) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	v, minEpoch := e.volumes[id], e.fences[id.Replica]
	if v != nil {
		minEpoch = max(minEpoch, v.settings.Load().spec.Epoch)
	}
	return v, minEpoch
}

// Unexport closes the volume's connections and waits for in-flight requests. If ctx is done first,
// the volume is no longer served but stays in Exports, and the next Unexport resumes waiting.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	v, _ := e.lookupExport(id)
	if v == nil {
		return nil
	}
	if err := v.shutdown(ctx); err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.volumes[id] != v {
		return nil // A concurrent call has removed the volume.
	}
	delete(e.volumes, id)
	v.device.close()
	return nil
}

// Exports lists the current exports, sorted by replica and then by snapshot.
func (e *Exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	specs := make([]drivers.ExportSpec, 0, len(e.volumes))
	for _, v := range e.volumes {
		spec := v.settings.Load().spec
		spec.Rules = slices.Clone(spec.Rules)
		specs = append(specs, spec)
	}
	slices.SortFunc(specs, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return specs, nil
}

// Fence stops serving the replica in epochs lower than the given one. It closes the connections,
// rejects new ones, and waits for in-flight requests. Snapshots stay readable.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	e.mu.Lock()
	e.fences[id] = max(e.fences[id], below)
	v := e.volumes[drivers.ExportID{Replica: id}]
	e.mu.Unlock()
	if v == nil || v.settings.Load().spec.Epoch >= below {
		return nil
	}
	if err := v.shutdown(ctx); err != nil {
		return fmt.Errorf("fence %s: %w", id, err)
	}
	return nil
}

// Quiesce blocks writes and flushes until resume is called or ctx is done. Reads continue. A second
// caller waits until the first one resumes.
func (e *Exporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	v, _ := e.lookupExport(id)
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

var errNotServed = &optionError{repErrShut, "this server may not serve the volume now: try again."}

// findLocalVolume looks up the volume that a client requests. An unauthorized client gets the same
// error as for a volume that does not exist.
func (e *Exporter) findLocalVolume(ctx context.Context, cred credential) (volumeAccess, error) {
	var best volumeAccess
	var bestSpec drivers.ExportSpec
	e.mu.RLock()
	for _, v := range e.volumes {
		current := v.settings.Load()
		if exportName(current.spec) != cred.volume || !v.isOpen() {
			continue
		}
		granted := current.accessLevel(cred)
		if granted == levelNone {
			continue
		}
		// This node may have two replicas of the volume. Prefer the active one.
		if best.volume == nil || isReadOnly(bestSpec) && !isReadOnly(current.spec) || isReadOnly(bestSpec) == isReadOnly(current.spec) && bestSpec.Epoch < current.spec.Epoch {
			best, bestSpec = volumeAccess{volume: v, level: granted, size: current.size, sectorSize: current.spec.SectorSize}, current.spec
			best.state.Verifier, best.state.IsShared, best.state.CanResume = v.verifier, current.spec.MultiAttach, true
			best.state.IsIncoming = granted == levelIncoming
		}
	}
	e.mu.RUnlock()
	switch {
	case best.volume == nil:
		return volumeAccess{}, &optionError{repErrUnknown, "this server has no such volume for you: check its location and secret."}
	case best.volume.checkLeaseAndEpoch() != nil:
		return volumeAccess{}, errNotServed
	case best.volume.isFull() && !best.volume.closeAbandoned(ctx):
		return volumeAccess{}, &optionError{repErrPolicy, fmt.Sprintf("the volume has %d connections already.", maxConnections)}
	}
	best.volume.cancelAbandonedWrites(ctx)
	return best, nil
}
