package pools

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

const (
	// openTimeout is how long startup waits for the pools' storage. Storage that takes longer is
	// treated as missing until it opens.
	openTimeout = 20 * time.Second
	// openInterval is how often opening missing storage is retried.
	openInterval = 2 * time.Second
	// closeTimeout is how long Close waits for a hung disk.
	closeTimeout = 5 * time.Second
)

// storage is the disk behind a pool. It may be missing when the server starts, because it is dead,
// not mounted or not imported. The node then starts without it. A single goroutine retries opening
// it, so attempts never overlap and a hung disk blocks only that goroutine.
//
// Until the disk is available, storage itself acts as the pool's driver, and every call fails with
// the reason.
type storage struct {
	open            func(ctx context.Context, used bool) (drivers.Pool, error)
	used            bool // the pool has been opened before
	cancel          context.CancelFunc
	attempted       chan struct{} // closed after the first attempt to open
	ready           chan struct{} // closed once driver is set; driver never changes after that
	done            chan struct{}
	replaceRequests chan replaceRequest

	driver drivers.Pool

	mu      sync.Mutex
	lastErr error
}

// replaceRequest asks for an empty pool in place of the lost one.
type replaceRequest struct {
	replaced func() // is called after a success, even if the requester has stopped waiting
	result   chan error
}

// openStorageAsync returns a pool's storage immediately, and opens its driver in a background
// goroutine.
func openStorageAsync(ctx context.Context, used bool, open func(ctx context.Context, used bool) (drivers.Pool, error)) *storage {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s := &storage{
		open: open, used: used, cancel: cancel, attempted: make(chan struct{}), ready: make(chan struct{}), done: make(chan struct{}),
		replaceRequests: make(chan replaceRequest), lastErr: fmt.Errorf("does not answer yet: %w", cairn.ErrUnavailable),
	}
	go s.openWithRetries(ctx)
	return s
}

func (s *storage) openWithRetries(ctx context.Context) {
	defer close(s.done)
	err := s.tryOpen(ctx, s.used)
	close(s.attempted)
	if err != nil && !s.used {
		return // A new pool that fails to open is a configuration error, so do not retry.
	}
	for err != nil {
		select {
		case <-time.After(openInterval):
			err = s.tryOpen(ctx, true)
		case request := <-s.replaceRequests:
			if err = s.tryOpen(ctx, true); err == nil {
				request.result <- fmt.Errorf("its storage is available again, so it was not replaced: %w", cairn.ErrPrecondition)
				return
			}
			if err = s.tryOpen(ctx, false); err == nil {
				request.replaced()
			}
			request.result <- err
		case <-ctx.Done():
			return
		}
	}
}

func (s *storage) tryOpen(ctx context.Context, used bool) error {
	driver, err := s.open(ctx, used)
	if err == nil {
		s.driver = driver
		close(s.ready)
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastErr = err
	return err
}

// currentDriver returns the driver, or s as a placeholder while the storage is missing.
func (s *storage) currentDriver() drivers.Pool {
	select {
	case <-s.ready:
		return s.driver
	default:
		return s
	}
}

// Missing returns an error that explains why the storage is missing, or nil if it is available.
func (s *storage) Missing() error {
	select {
	case <-s.ready:
		return nil
	default:
	}
	// Do not wrap the cause. Callers would mistake its ErrNotFound for proof that a replica does
	// not exist.
	why := strings.TrimSuffix(s.lastError().Error(), ": "+cairn.ErrUnavailable.Error())
	return fmt.Errorf("storage is missing (%s): %w", why, cairn.ErrUnavailable)
}

// lastError returns the error of the most recent attempt to open the storage.
func (s *storage) lastError() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastErr
}

// recreateEmptyPool creates an empty pool at the location of the lost storage.
func (s *storage) recreateEmptyPool(ctx context.Context, replaced func()) error {
	result := make(chan error, 1)
	select {
	case s.replaceRequests <- replaceRequest{replaced, result}:
	case <-s.ready:
		return fmt.Errorf("its storage is available, so it was not replaced: %w", cairn.ErrPrecondition)
	case <-ctx.Done():
		return fmt.Errorf("its storage hangs: %w", cairn.ErrTimeout)
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("its storage hangs: %w", cairn.ErrTimeout)
	}
}

// close closes the driver, so that other processes can open the pool.
func (s *storage) close() error {
	s.cancel()
	select {
	case <-s.done:
	case <-time.After(closeTimeout):
		// Give up on a hung disk. The goroutine that is opening it ends with the process.
		return nil
	}
	if closer, ok := s.currentDriver().(io.Closer); ok {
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

// Release removes Cairn's own files from the directory of a closed pool that has no replicas, so that
// another node can use it. The ownership tag goes last, so that an interrupted call can be repeated.
func Release(dir string) error {
	for _, name := range []string{lastUseFile, pooldir.Work, pooldir.PoolFile} {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return pooldir.Sync(dir)
}
