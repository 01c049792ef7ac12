// Package dedicated runs one Ganesha for each NFS share whose client records move with its data.
// Clients reclaim their locks only from a server with the same identity and records, during a grace
// period that starts with the server. The node's own Ganesha serves all other exports.
//
// Each server has a private port, to which the packet filter redirects the share's service address.
package dedicated

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/ganesha"
)

// The private ports are below those of outgoing connections, so that a restart finds its port free.
const (
	firstPort  = 12049
	maxServers = 500
)

// IsPrivatePort reports whether a dedicated server may listen on a port. Its clients see the NFS port.
func IsPrivatePort(port uint16) bool { return port >= firstPort && port < firstPort+maxServers }

// silence is how long a server may hang before it is restarted. Its clients lose nothing by that.
const silence = 12 * time.Second

// Exporter adds dedicated servers to the node's own Ganesha. The caller must serialize the calls
// for one export.
type Exporter struct {
	*ganesha.Exporter
	config ganesha.Config
	dir    string

	mu      sync.Mutex
	servers map[drivers.ExportID]*server
}

type server struct {
	*ganesha.Exporter
	dir      string
	redirect *redirect
	spec     drivers.ExportSpec // guarded by Exporter.mu; it has no rules unless they are in force
	stop     func() error       // runs once, and blocks while requests wait for the share's volume
}

// New returns an exporter whose servers have the given settings. They keep their configuration
// below dir, which only this node may use.
func New(config ganesha.Config, dir string) (*Exporter, error) {
	shared, err := ganesha.New(config)
	if err != nil {
		return nil, err
	}
	return &Exporter{Exporter: shared, config: config, dir: dir, servers: make(map[drivers.ExportID]*server)}, nil
}

func (e *Exporter) find(id drivers.ExportID) *server {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.servers[id]
}

func (e *Exporter) list() []*server {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Collect(maps.Values(e.servers))
}

// Export implements drivers.Exporter.
func (e *Exporter) Export(ctx context.Context, spec drivers.ExportSpec) (locations []cairn.ExportLocation, err error) {
	s := e.find(spec.ID)
	if s != nil && (s.spec.RecoveryDir != spec.RecoveryDir || s.spec.Address != spec.Address) {
		if err := e.Unexport(ctx, spec.ID); err != nil {
			return nil, err
		}
		s = nil
	}
	if spec.RecoveryDir == "" {
		return e.Exporter.Export(ctx, spec)
	}
	if s == nil {
		if s, err = e.createServer(spec); err != nil {
			return nil, fmt.Errorf("export %s: %w: its NFS server: %w", spec.ID, drivers.ErrNodeUnfit, err)
		}
	}
	if locations, err = s.Export(ctx, spec); err != nil {
		spec.Rules = nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	s.spec = spec
	return locations, err
}

// createServer returns a server that starts with its first export.
func (e *Exporter) createServer(spec drivers.ExportSpec) (_ *server, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := &server{dir: filepath.Join(e.dir, string(spec.ID.Replica)), spec: spec}
	s.spec.Rules = nil
	port, reservation, err := reservePort()
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, reservation.Close())
		}
	}()
	if err := os.RemoveAll(s.dir); err != nil {
		return nil, err
	}
	config := e.config
	config.StateDir, config.Silence, config.Logger = s.dir, silence, config.Logger.With("share", spec.Share)
	config.Dedicated = &ganesha.Dedicated{Port: port, Owner: string(spec.Share), RecoveryDir: spec.RecoveryDir, Throttle: spec.Throttle}
	if s.Exporter, err = ganesha.New(config); err != nil {
		return nil, err
	}
	if s.redirect, err = createRedirect("cairn_nfs_"+string(spec.ID.Replica), spec.Address.Addr(), config.Port, port); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	// The redirect ends last, because the node's own server would reject the clients' handles.
	s.stop = sync.OnceValue(func() error {
		return errors.Join(s.Close(), s.redirect.close(), reservation.Close(), os.RemoveAll(s.dir))
	})
	e.servers[spec.ID] = s
	return s, nil
}

// reservePort returns a free port, which no other server gets until the reservation is closed.
// Ganesha binds the port later, and again after each restart. The nodes of one machine would choose
// the same port meanwhile, so the reservation is an abstract socket, which the whole network
// namespace sees and which ends with its process.
func reservePort() (port uint16, reservation io.Closer, err error) {
	for port := uint16(firstPort); port < firstPort+maxServers; port++ {
		reservation, err := net.ListenPacket("unixgram", fmt.Sprint("@cairn/nfs-port/", port))
		if errors.Is(err, syscall.EADDRINUSE) {
			continue
		} else if err != nil {
			return 0, nil, fmt.Errorf("reservation of port %d: %w", port, err)
		}
		if listener, err := net.Listen("tcp", fmt.Sprint(":", port)); err == nil && listener.Close() == nil {
			return port, reservation, nil
		}
		if err := reservation.Close(); err != nil {
			return 0, nil, err
		}
	}
	return 0, nil, fmt.Errorf("the ports %d to %d are all in use; move some shares to other nodes: %w", firstPort, firstPort+maxServers-1, cairn.ErrUnavailable)
}

// Unexport implements drivers.Exporter. It kills a dedicated server, because one that shuts down
// would delete the client records.
func (e *Exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	s := e.find(id)
	if s == nil {
		return e.Exporter.Unexport(ctx, id)
	}
	e.mu.Lock()
	s.spec.Rules, s.spec.RecoveryDir = nil, "" // A later export must not reuse the server.
	e.mu.Unlock()
	err := calls.RunWithContext(ctx, s.stop)
	if ctx.Err() == nil {
		e.mu.Lock()
		delete(e.servers, id)
		e.mu.Unlock()
	}
	if err != nil {
		return fmt.Errorf("unexport %s: %w", id, err)
	}
	return nil
}

// Exports implements drivers.Exporter. It calls no dedicated server, so a hung one delays no other.
func (e *Exporter) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	all, err := e.Exporter.Exports(ctx)
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, s := range e.servers {
		spec := s.spec
		if s.ServerError() != nil {
			spec.Rules = nil
		}
		all = append(all, spec)
	}
	slices.SortFunc(all, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return all, nil
}

// Fence implements drivers.Exporter.
func (e *Exporter) Fence(ctx context.Context, id cairn.ReplicaID, below uint64) error {
	if s := e.find(drivers.ExportID{Replica: id}); s != nil && s.spec.Epoch < below {
		if err := e.Unexport(ctx, s.spec.ID); err != nil {
			return err
		}
	}
	return e.Exporter.Fence(ctx, id, below)
}

// ServerError returns why one of the servers is down, or nil.
func (e *Exporter) ServerError() error { return e.firstError((*ganesha.Exporter).ServerError) }

// ReplyError returns an error while one of the servers runs but does not reply.
func (e *Exporter) ReplyError() error { return e.firstError((*ganesha.Exporter).ReplyError) }

func (e *Exporter) firstError(check func(*ganesha.Exporter) error) error {
	err := check(e.Exporter)
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, s := range e.servers {
		if err == nil && s.spec.RecoveryDir != "" { // Otherwise it is being stopped.
			err = check(s.Exporter)
		}
	}
	return err
}

// Close kills all servers, and waits for them to exit.
func (e *Exporter) Close() error {
	var group errgroup.Group
	group.Go(e.Exporter.Close)
	for _, s := range e.list() {
		group.Go(s.stop)
	}
	err := group.Wait()
	_ = os.Remove(e.dir) // It may not exist.
	return err
}
