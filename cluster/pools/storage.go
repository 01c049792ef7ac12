package pools

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// openPatience is how long a start waits for the storage of pools. What takes longer comes later, like what is missing.
	openPatience = 20 * time.Second
	// openInterval is how often missing storage is looked for.
	openInterval = 2 * time.Second
	// closeTimeout is how long Close waits for a disk that hangs.
	closeTimeout = 5 * time.Second
)

// storage is what a pool is on. It may be missing when the server starts: a disk that is dead, not mounted or not imported. The node
// then starts without it. One goroutine looks for it until it is there, so no two attempts meet; a disk that hangs holds up that
// goroutine and nothing else.
//
// Until the storage is there it is a pool itself, whose every answer is why it is missing.
type storage struct {
	open   func(ctx context.Context, used bool) (drivers.Pool, error)
	used   bool // it was opened by an earlier process, or by this one
	cancel context.CancelFunc
	looked chan struct{} // closed after the first attempt
	there  chan struct{} // closed when driver is set, which is then never changed
	ended  chan struct{}
	fresh  chan chan error // asks for new storage in place of what is lost

	driver drivers.Pool

	mu  sync.Mutex
	why error
}

// seek starts to look for storage.
func seek(ctx context.Context, used bool, open func(ctx context.Context, used bool) (drivers.Pool, error)) *storage {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s := &storage{
		open: open, used: used, cancel: cancel, looked: make(chan struct{}), there: make(chan struct{}), ended: make(chan struct{}),
		fresh: make(chan chan error), why: fmt.Errorf("does not answer yet: %w", cairn.ErrUnavailable),
	}
	go s.run(ctx)
	return s
}

func (s *storage) run(ctx context.Context) {
	defer close(s.ended)
	err := s.try(ctx, s.used)
	close(s.looked)
	if err != nil && !s.used {
		return // a pool that never was is a mistake in the configuration, which is not waited for
	}
	for err != nil {
		select {
		case <-time.After(openInterval):
			err = s.try(ctx, true)
		case answer := <-s.fresh:
			if err = s.try(ctx, true); err == nil {
				answer <- fmt.Errorf("its storage is available again, so it was not replaced: %w", cairn.ErrPrecondition)
				return
			}
			err = s.try(ctx, false)
			answer <- err
		case <-ctx.Done():
			return
		}
	}
}

func (s *storage) try(ctx context.Context, used bool) error {
	driver, err := s.open(ctx, used)
	if err == nil {
		s.driver = driver
		close(s.there)
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.why = err
	return err
}

// pool is the driver, or the storage itself while it is missing.
func (s *storage) pool() drivers.Pool {
	select {
	case <-s.there:
		return s.driver
	default:
		return s
	}
}

// Missing says why the storage is not there; nil if it is.
func (s *storage) Missing() error {
	select {
	case <-s.there:
		return nil
	default:
	}
	// Not wrapped: that the storage is not found says nothing about what is on it.
	why := strings.TrimSuffix(s.cause().Error(), ": "+cairn.ErrUnavailable.Error())
	return fmt.Errorf("storage is missing (%s): %w", why, cairn.ErrUnavailable)
}

// cause is what the last attempt to open the storage came to.
func (s *storage) cause() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.why
}

// replace makes an empty pool of what is found where lost storage was.
func (s *storage) replace(ctx context.Context) error {
	answer := make(chan error, 1)
	select {
	case s.fresh <- answer:
	case <-s.there:
		return fmt.Errorf("its storage is available, so it was not replaced: %w", cairn.ErrPrecondition)
	case <-ctx.Done():
		return fmt.Errorf("its storage hangs: %w", cairn.ErrTimeout)
	}
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return fmt.Errorf("its storage hangs: %w", cairn.ErrTimeout)
	}
}

// close lets other processes open the pool.
func (s *storage) close() error {
	s.cancel()
	select {
	case <-s.ended:
	case <-time.After(closeTimeout): // it hangs, and ends with the process
		return nil
	}
	if closer, ok := s.pool().(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

// Info implements drivers.Pool.
func (s *storage) Info(context.Context) (drivers.Info, error) { return drivers.Info{}, s.Missing() }

// Stat implements drivers.Pool.
func (s *storage) Stat(context.Context, cairn.ReplicaID) (drivers.Object, error) {
	return drivers.Object{}, s.Missing()
}

// List implements drivers.Pool.
func (s *storage) List(context.Context) ([]drivers.Object, error) { return nil, s.Missing() }

// Create implements drivers.Pool.
func (s *storage) Create(context.Context, drivers.CreateSpec) (drivers.Object, error) {
	return drivers.Object{}, s.Missing()
}

// Delete implements drivers.Pool.
func (s *storage) Delete(context.Context, cairn.ReplicaID, uint64) error { return s.Missing() }

// What a node remembers of a pool, in a file of its data directory that is named after the pool. Of pools of earlier releases the
// file is empty.
const ownFileSystem = "own file system\n"

// Used reports whether this node has opened a pool of that name before, and whether that was on a file system of its own. A node that has
// lost its data directory and joined again has no file for it. Then it goes by what the cluster told it when it joined: or it would take an
// empty mount point for a new pool.
func Used(dataDir, name string) (used, own bool, err error) {
	data, err := os.ReadFile(filepath.Join(dataDir, "pools", name))
	if !errors.Is(err, os.ErrNotExist) {
		return err == nil, string(data) == ownFileSystem, err
	}
	id, err := cluster.LoadIdentity(dataDir)
	if errors.Is(err, cairn.ErrNotFound) {
		return false, false, nil
	}
	return err == nil && Former(id, name) != nil, false, err
}

// Former returns a pool that the node had when it joined again, or nil.
func Former(id *cluster.Identity, name string) *cairn.Pool {
	for i := range id.Pools {
		if id.Pools[i].Name == name {
			return &id.Pools[i]
		}
	}
	return nil
}

// rememberPool records that the pool has its mark. Should power fail before, the next start takes it for a new pool, and an
// unmounted disk for an empty one: its shares are then missing, which is a fault and makes nothing new in their place.
func rememberPool(dataDir string, config Config) error {
	text := ""
	if own, err := onOwnFileSystem(config.Path); err != nil {
		return fmt.Errorf("remember: %w", err)
	} else if own {
		text = ownFileSystem
	}
	dir := filepath.Join(dataDir, "pools")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("remember: %w", err)
	}
	// The file is rewritten only if it changes, and may stay as it is on a full system disk: that
	// must not make the pool missing.
	path := filepath.Join(dir, config.Name)
	old, unread := os.ReadFile(path)
	if unread == nil && string(old) == text {
		return nil
	}
	err := os.WriteFile(path, []byte(text), 0o600)
	if err != nil && (unread != nil || !errors.Is(err, unix.ENOSPC)) {
		return fmt.Errorf("remember: %w", err)
	}
	return nil
}

// onOwnFileSystem reports whether a directory is on another file system than the root directory. What has none is not.
func onOwnFileSystem(path string) (bool, error) {
	if path == "" {
		return false, nil
	}
	var root, pool unix.Stat_t
	if err := errors.Join(unix.Stat("/", &root), unix.Stat(path, &pool)); err != nil {
		return false, err
	}
	return root.Dev != pool.Dev, nil
}
