// Package nfsclient is a small NFS 4.1 client (RFC 8881) that behaves like a hard mount of the
// Linux client. Tests, the demo and benchmarks use it on shares that fail over.
//
// Every call retries until its context ends. After a server restart the client reclaims its opens
// and locks. It hides nothing else: it has no cache, never looks a handle up again, and returns I/O
// errors. All requests run as the superuser (AUTH_SYS).
package nfsclient

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

var (
	// ErrLocked means that another client or another File has the lock.
	ErrLocked = errors.New("file is locked")
	// ErrLockLost means that the server no longer has the lock of a File. It is permanent.
	ErrLockLost = errors.New("lock was lost")
	// ErrStale means that the server does not recognize a file handle.
	ErrStale = errors.New("stale file handle")
	// ErrNoSpace means that the file system is full or a quota is exceeded.
	ErrNoSpace = errors.New("no space left")
)

const closeTimeout = 2 * time.Second

// Config specifies a mount.
type Config struct {
	Address string // host:port
	Path    string // path of the export
	Name    string // client owner, unique for each client
	// WaitsForSpace repeats a request that would fail with ErrNoSpace on a full file system.
	WaitsForSpace bool
	// Dial is optional. The client may call it concurrently, from any goroutine.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Client is a mount. It is safe for concurrent use. Paths are relative to the export.
type Client struct {
	ctx        context.Context // ends with Close
	cancel     context.CancelCauseFunc
	background sync.WaitGroup
	close      func() error

	transport    transport
	registration registration
	session      latest[session]
	root         string // file handle of the export
	ioSize       int
	owners       atomic.Uint64 // number of open owners so far

	mu    sync.Mutex
	files map[*File]struct{}
}

// Mount connects to the server and looks up the export. ctx limits only the call.
func Mount(ctx context.Context, config Config) (*Client, error) {
	if _, _, err := net.SplitHostPort(config.Address); err != nil {
		return nil, fmt.Errorf("mount: %w", err)
	}
	if config.Name == "" {
		return nil, errors.New("mount: the client has no name")
	}
	if config.Dial == nil {
		config.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	c := &Client{files: map[*File]struct{}{}}
	c.transport.config, c.registration.verifier = config, rand.Uint64()
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.close = sync.OnceValue(c.unmount)
	c.background.Go(func() { c.transport.run(c.ctx) })
	if err := c.mount(ctx, config.Path); err != nil {
		c.stop()
		return nil, fmt.Errorf("mount %s from %s: %w", config.Path, config.Address, err)
	}
	return c, nil
}

func (c *Client) mount(ctx context.Context, path string) error {
	s, err := c.establish(ctx)
	if err != nil {
		return err
	}
	c.session.set(s)
	c.background.Go(func() { c.maintainSession(s) })
	var lease time.Duration
	ops := append([]op{{args: compound.Op(opPutRootFH)}}, lookUp(split(path))...)
	ops = append(ops, getFH(&c.root), getAttr(attrLeaseTime|attrMaxRead|attrMaxWrite, func(d *decoder) {
		lease = time.Duration(d.u32()) * time.Second
		c.ioSize = int(max(1, min(d.u64(), d.u64(), maxIO)))
	}))
	if err := c.do(ctx, newQuery(ops...)); err != nil {
		_ = c.Close() // An abandoned client ID would prolong the next grace period.
		return err
	}
	c.background.Go(func() { c.renewLease(lease) })
	return nil
}

// Close closes all files, destroys the session and the client ID, and interrupts running calls.
// It waits at most two seconds for the server.
func (c *Client) Close() error { return c.close() }

func (c *Client) unmount() error {
	defer c.stop()
	ctx, cancel := context.WithTimeout(c.ctx, closeTimeout)
	defer cancel()
	var errs []error
	for _, f := range c.openFiles() { // The server does not destroy a client ID that has state.
		if err := f.Close(ctx); !errors.Is(err, fs.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if err := c.destroySession(ctx); err != nil {
		errs = append(errs, fmt.Errorf("unmount: %w", err))
	}
	return errors.Join(errs...)
}

func (c *Client) destroySession(ctx context.Context) error {
	s, err := c.session.await(ctx)
	if err != nil {
		return err
	}
	// A concurrent request would otherwise find the session destroyed, and start recovery.
	if err := s.drain(ctx); err != nil {
		return err
	}
	err = c.callAlone(ctx, op{args: compound.Op(opDestroySession).Raw(s.id)})
	if err == nil || hasStatus(err, statusBadSession) {
		err = c.callAlone(ctx, op{args: compound.Op(opDestroyClientID).U64(s.clientID)})
	}
	if hasStatus(err, statusStaleClientID) {
		return nil
	}
	return err
}

func (c *Client) stop() {
	c.cancel(fs.ErrClosed)
	c.background.Wait()
}

// do runs a request, in as many sessions as it takes.
func (c *Client) do(ctx context.Context, r *request) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(c.ctx, func() { cancel(fs.ErrClosed) })()
	for {
		s, err := c.session.await(ctx)
		if err != nil {
			return err
		}
		if err = s.do(ctx, r); !errors.Is(err, errSessionLost) {
			return err
		}
		c.session.clear(s, err)
	}
}

// doOnce runs a request that is not idempotent. A restarted server has lost its reply cache, and
// responds with repeated if the first transmission took effect.
func (c *Client) doOnce(ctx context.Context, repeated status, ops ...op) error {
	r := newRequest(ops...)
	if err := c.do(ctx, r); !r.isResent || !hasStatus(err, repeated) {
		return err
	}
	return nil
}

func (c *Client) openFiles() []*File {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Keys(c.files))
}

func split(path string) []string {
	return slices.DeleteFunc(strings.Split(path, "/"), func(name string) bool { return name == "" || name == "." })
}

func lookUp(names []string) (ops []op) {
	for _, name := range names {
		ops = append(ops, op{args: compound.Op(opLookup).Opaque(name)})
	}
	return ops
}

// walk returns the operations that select path, followed by next.
func (c *Client) walk(path string, next ...op) []op {
	return slices.Concat([]op{putFH(c.root)}, lookUp(split(path)), next)
}

// splitParent returns the directory and the last element of path.
func splitParent(path string) (dir, name string) {
	path = strings.TrimRight(path, "/")
	i := strings.LastIndex(path, "/") + 1
	return path[:i], path[i:]
}

func pathError(operation, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: operation, Path: path, Err: err}
}
