// Package sandbox runs share servers. Each is a child process in its own network, mount, UTS, IPC
// and PID namespaces, with one link to a tenant's segment. The child hosts the NFS and SMB
// exporters. The parent owns the link, and a gate that the kernel closes when the node's lease
// expires. All namespaces are anonymous, so the kernel removes them when the parent dies.
//
// The child is the running binary. This package's init function takes it over, so a program or test
// needs no hook of its own. The package does not check drivers.Guard: that is the caller's job.
package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// Config configures a Host.
type Config struct {
	// StateDir has a subdirectory for each server, which survives restarts.
	StateDir string
	Networks []Network
	// Management lists the node's cluster addresses. No server attaches to their untagged network.
	Management []netip.Addr
	NFS        *NFS // nil disables NFS
	SMB        *SMB // nil disables SMB
	// Cluster, Account and Used have the same meaning as in samba.Config.
	Cluster string
	Account func(cairn.AccessRule) (samba.Account, error)
	Used    func(drivers.ExportID) int64
	// OmitsV42 has the same meaning as in ganesha.Config.
	OmitsV42 func() bool
	// Warn, if set, receives why a loop inside a server fails, and nil when it no longer does.
	Warn   func(cairn.LoopID, error)
	Lease  fence.Lease
	Logger *slog.Logger
}

// NFS holds the settings of ganesha.Config that apply to share servers. Zero selects the default.
type NFS struct {
	Root       string
	Squash     ganesha.Squash
	Grace      time.Duration
	IgnoreSize bool
	// Kernel selects the kernel's NFS server instead of Ganesha. It uses only Root and Squash.
	Kernel bool
}

// SMB holds the settings of samba.Config that apply to share servers.
type SMB struct{ Encrypt, IgnoreSize bool }

// Host runs the sandboxes of one node. It is safe for concurrent use.
type Host struct {
	config   Config
	declared []cairn.PhysicalNetwork
	segments segments

	mu      sync.Mutex
	nfs     *NFS
	smb     *SMB
	closed  bool
	running map[cairn.ShareServerID]*Sandbox
}

// NewHost returns a host without sandboxes. The networks' devices need not exist yet.
func NewHost(config Config) (*Host, error) {
	h := &Host{config: config, nfs: config.NFS, smb: config.SMB, running: make(map[cairn.ShareServerID]*Sandbox)}
	for _, network := range config.Networks {
		kinds, err := network.Kinds(config.Management)
		if err != nil {
			return nil, fmt.Errorf("share servers: %w", err)
		}
		h.declared = append(h.declared, cairn.PhysicalNetwork{Name: network.Name, Kinds: kinds})
	}
	slices.SortFunc(h.declared, func(a, b cairn.PhysicalNetwork) int { return cmp.Compare(a.Name, b.Name) })
	return h, nil
}

// SetProtocol takes the settings of NFS or SMB from config. It returns cairn.ErrInUse if they differ
// from those of a running sandbox, which cannot change them.
func (h *Host) SetProtocol(protocol cairn.Protocol, config Config) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	nfs, smb := h.nfs, config.SMB
	if protocol == cairn.ProtocolNFS {
		nfs, smb = config.NFS, h.smb
	}
	if len(h.running) > 0 && (!reflect.DeepEqual(nfs, h.nfs) || !reflect.DeepEqual(smb, h.smb)) {
		return fmt.Errorf("it runs share servers: %w", cairn.ErrInUse)
	}
	h.nfs, h.smb = nfs, smb
	return nil
}

// Started returns the sandboxes that have started and are not stopping.
func (h *Host) Started() map[cairn.ShareServerID]*Sandbox {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := make(map[cairn.ShareServerID]*Sandbox)
	for id, s := range h.running {
		if s.isStarted.Load() && s.life.Err() == nil {
			all[id] = s
		}
	}
	return all
}

// Networks returns the physical networks that this node declares, sorted by name.
func (h *Host) Networks() []cairn.PhysicalNetwork { return slices.Clone(h.declared) }

// Start starts a sandbox without exports, and returns when its gate is open. It returns
// cairn.ErrExists while an earlier sandbox of the same server has not exited. ctx limits only the
// start.
func (h *Host) Start(ctx context.Context, spec Spec) (*Sandbox, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	s, err := h.register(spec)
	if err != nil {
		return nil, fmt.Errorf("share server %s: %w", spec.Hostname, err)
	}
	started := make(chan error)
	go s.run(ctx, started)
	if err := <-started; err != nil {
		// Wait for the cleanup, so that the caller can try again at once.
		stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		return nil, errors.Join(fmt.Errorf("share server %s: %w", spec.Hostname, err), s.Stop(stopCtx))
	}
	return s, nil
}

func (h *Host) register(spec Spec) (*Sandbox, error) {
	if err := spec.validate(); err != nil {
		return nil, err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return nil, fmt.Errorf("the node is stopping: %w", cairn.ErrUnavailable)
	}
	if h.running[spec.ID] != nil {
		return nil, fmt.Errorf("its previous processes have not exited: %w", cairn.ErrExists)
	}
	// A rebuilt node may get its protocols later, and could not change them while a server runs.
	if spec.Segment.Kind == cairn.SegmentNodes && h.smb == nil {
		return nil, fmt.Errorf("this node does not serve smb: %w", cairn.ErrUnavailable)
	}
	h.running[spec.ID] = newSandbox(h, spec)
	h.running[spec.ID].nfs, h.running[spec.ID].smb = h.nfs, h.smb
	return h.running[spec.ID], nil
}

func (h *Host) unregister(id cairn.ShareServerID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.running, id)
}

func (h *Host) stateDir(id cairn.ShareServerID) string {
	return filepath.Join(h.config.StateDir, string(id))
}

// RemoveState removes the state directories of the servers that are neither running nor kept.
func (h *Host) RemoveState(keep func(cairn.ShareServerID) bool) error {
	entries, err := os.ReadDir(h.config.StateDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // No server has run yet.
	}
	for _, entry := range entries {
		id := cairn.ShareServerID(entry.Name())
		if keep(id) {
			continue
		}
		h.mu.Lock()
		if h.running[id] == nil {
			err = errors.Join(err, os.RemoveAll(h.stateDir(id)))
		}
		h.mu.Unlock()
	}
	if err != nil {
		return fmt.Errorf("share servers: remove state: %w", err)
	}
	return nil
}

// Close stops all sandboxes, and rejects further starts.
func (h *Host) Close() error {
	h.mu.Lock()
	h.closed = true
	all := slices.Collect(maps.Values(h.running))
	h.mu.Unlock()
	for _, s := range all {
		s.cancel()
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	var err error
	for _, s := range all {
		err = errors.Join(err, s.Stop(ctx))
	}
	return err
}
