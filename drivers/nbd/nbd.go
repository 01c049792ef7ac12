// Package nbd serves volumes, which are files or block devices, over NBD: the fixed newstyle protocol of
// github.com/NetworkBlockDevice/nbd, with TLS, structured replies and block status.
//
// The protocol knows no passwords. So a client shows its secret in the name that it asks for, "<volume>/<secret>", and is let in if an
// access rule of the kind "user" has it. The name goes over TLS, or in the open where the configuration allows that. Secrets of letters,
// digits, "-" and "_" need no escaping in any client: an export location with "/" and the secret after it is a URI.
//
// A connection lasts as long as what its client was told holds. When a rule, the role, the epoch or the lease of the node changes for the
// worse, it ends without an answer, never with an error: so a client that can connect again repeats the request where the volume is now.
//
// The package does not know what a lease is (drivers.Guard answers for it), how a pool keeps its volumes, nor where secrets come from.
package nbd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Config is what an exporter needs from its node.
type Config struct {
	// Host and Port are where clients reach the node.
	Host string
	Port int
	// TLS, if it is nil, offers clients none. One that asks for certificates lets rules of the kind "cert" work.
	TLS *tls.Config
	// Plain lets clients in without TLS: whoever can read the network sees their secrets and their data.
	Plain  bool
	Guard  drivers.Guard
	Logger *slog.Logger
	// Forwarding lets clients reach the volumes of other nodes through this one; nil does not.
	Forwarding *Forwarding
}

// Exporter implements drivers.Exporter and drivers.Quiescer. Goroutines are those of Serve.
type Exporter struct {
	config  Config
	buffers buffers
	memory  allowance
	threads *semaphore.Weighted

	mu      sync.RWMutex
	volumes map[drivers.ExportID]*volume
	fences  map[cairn.ReplicaID]uint64
}

var (
	_ drivers.Exporter = (*Exporter)(nil)
	_ drivers.Quiescer = (*Exporter)(nil)
)

// New returns an exporter that serves nothing yet. Errors: cairn.ErrInvalid if no client could ever get in.
func New(config Config) (*Exporter, error) {
	if config.TLS == nil && !config.Plain {
		return nil, fmt.Errorf("nbd: neither TLS nor plain connections are allowed: %w", cairn.ErrInvalid)
	}
	return &Exporter{
		config:  config,
		memory:  allowance{limit: nodeMemory},
		threads: semaphore.NewWeighted(allThreads),
		volumes: make(map[drivers.ExportID]*volume),
		fences:  make(map[cairn.ReplicaID]uint64),
	}, nil
}

// Export serves spec, or changes the terms of what is served. Its rules are the whole set of clients: when it returns, those that are gone
// from it have no request in progress and no connection. A volume that grew is larger at once, for clients that ask again.
//
// Errors: cairn.ErrInvalid or cairn.ErrNotSupported for a spec that cannot be served, cairn.ErrNotFound if Root is certainly absent,
// cairn.ErrPrecondition if it is smaller than the volume, cairn.ErrInUse if the machine itself uses the device, cairn.ErrStale for an epoch
// below the one that is served or fenced.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if err := e.export(ctx, spec); err != nil {
		return nil, fmt.Errorf("export %s: %w", spec.ID, err)
	}
	return []cairn.ExportLocation{{URL: e.url(spec), Preferred: !readOnly(spec), ReadOnly: readOnly(spec)}}, nil
}

func (e *Exporter) export(ctx context.Context, spec drivers.ExportSpec) error {
	if err := checkSpec(spec); err != nil {
		return err
	}
	spec.Rules = slices.Clone(spec.Rules)
	current, floor := e.known(spec.ID)
	if spec.Epoch < floor {
		return fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, floor, cairn.ErrStale)
	}
	if current != nil && current.serves(spec) {
		if err := current.adopt(ctx, spec); !errors.Is(err, errReplaced) {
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
		return fmt.Errorf("another call has exported or fenced it in the meantime: %w", cairn.ErrStale)
	}
	e.volumes[spec.ID] = opened
	return nil
}

func (e *Exporter) url(spec drivers.ExportSpec) string {
	scheme, host := "nbds", e.config.Host
	if e.config.TLS == nil {
		scheme = "nbd"
	}
	if spec.Address.IsValid() {
		host = spec.Address.Addr().String()
	}
	return scheme + "://" + net.JoinHostPort(host, strconv.Itoa(e.config.Port)) + "/" + nameOf(spec)
}

// known returns the volume of the ID, or nil, and the lowest epoch that Export may still have.
func (e *Exporter) known(id drivers.ExportID) (*volume, uint64) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	v, floor := e.volumes[id], e.fences[id.Replica]
	if v != nil {
		floor = max(floor, v.terms.Load().spec.Epoch)
	}
	return v, floor
}

// Unexport ends the connections of the volume and returns when no request is in progress. If the context ends first it is served no more, but
// still listed; Unexport again waits again.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	v, _ := e.known(id)
	if v == nil {
		return nil
	}
	if err := v.shut(ctx); err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.volumes[id] != v {
		return nil // another call has removed it
	}
	delete(e.volumes, id)
	v.device.close()
	return nil
}

// Exports lists what is served, in order of replica, then snapshot.
func (e *Exporter) Exports(context.Context) ([]drivers.ExportSpec, error) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	specs := make([]drivers.ExportSpec, 0, len(e.volumes))
	for _, v := range e.volumes {
		spec := v.terms.Load().spec
		spec.Rules = slices.Clone(spec.Rules)
		specs = append(specs, spec)
	}
	slices.SortFunc(specs, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return specs, nil
}

// Fence ends every connection to the replica in a lower epoch, lets no new one in, and returns when no request is in progress. Snapshots are
// read on.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	e.mu.Lock()
	e.fences[id] = max(e.fences[id], below)
	v := e.volumes[drivers.ExportID{Replica: id}]
	e.mu.Unlock()
	if v == nil || v.terms.Load().spec.Epoch >= below {
		return nil
	}
	if err := v.shut(ctx); err != nil {
		return fmt.Errorf("fence %s: %w", id, err)
	}
	return nil
}

// Quiesce holds changes and flushes. Reads go on. A second caller waits until the first one resumes.
func (e *Exporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	v, _ := e.known(id)
	if v == nil {
		return func() {}, nil
	}
	if err := v.writers.Acquire(ctx, allWriters); err != nil {
		return nil, fmt.Errorf("quiesce %s: writes in progress: %w: %w", id, cairn.ErrTimeout, err)
	}
	release := sync.OnceFunc(func() { v.writers.Release(allWriters) })
	stop := context.AfterFunc(ctx, release)
	return func() { stop(); release() }, nil
}

var errNotServed = &refusal{repErrShut, "this server may not serve the volume now: try again."}

// find says what a client gets. Whoever has no right to a volume is told what would be the answer if there were none.
func (e *Exporter) find(who credential) (offer, error) {
	var best offer
	var of drivers.ExportSpec
	e.mu.RLock()
	for _, v := range e.volumes {
		now := v.terms.Load()
		if nameOf(now.spec) != who.volume || !v.open() {
			continue
		}
		have := now.levelOf(who)
		if have == levelNone {
			continue
		}
		// Two replicas of a volume may be on this node: the active one is meant.
		if best.volume == nil || readOnly(of) && !readOnly(now.spec) || readOnly(of) == readOnly(now.spec) && of.Epoch < now.spec.Epoch {
			best, of = offer{volume: v, level: have, size: now.size, sectorSize: now.spec.SectorSize}, now.spec
			best.state.Verifier, best.state.IsShared = v.verifier, now.spec.MultiAttach
		}
	}
	e.mu.RUnlock()
	switch {
	case best.volume == nil:
		return offer{}, &refusal{repErrUnknown, "this server has no such volume for you: check its location and secret."}
	case best.volume.check() != nil:
		return offer{}, errNotServed
	case best.volume.full():
		return offer{}, &refusal{repErrPolicy, fmt.Sprintf("the volume has %d connections already.", maxConnections)}
	}
	return best, nil
}
