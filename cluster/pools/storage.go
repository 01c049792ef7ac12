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
	replaceRequests chan chan error // requests to create an empty pool in place of the lost one

	driver drivers.Pool

	mu      sync.Mutex
	lastErr error
}

// openStorageAsync returns a pool's storage immediately, and opens its driver in a background
// goroutine.
func openStorageAsync(ctx context.Context, used bool, open func(ctx context.Context, used bool) (drivers.Pool, error)) *storage {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s := &storage{
		open: open, used: used, cancel: cancel, attempted: make(chan struct{}), ready: make(chan struct{}), done: make(chan struct{}),
		replaceRequests: make(chan chan error), lastErr: fmt.Errorf("does not answer yet: %w", cairn.ErrUnavailable),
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
		case result := <-s.replaceRequests:
			if err = s.tryOpen(ctx, true); err == nil {
				result <- fmt.Errorf("its storage is available again, so it was not replaced: %w", cairn.ErrPrecondition)
				return
			}
			err = s.tryOpen(ctx, false)
			result <- err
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
func (s *storage) recreateEmptyPool(ctx context.Context) error {
	result := make(chan error, 1)
	select {
	case s.replaceRequests <- result:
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

// ownFileSystem is the text in a pool's marker file that says that the pool has its own file
// system. The marker file is pools/<name> in the data directory. It is empty for other pools, and
// if an earlier release wrote it.
const ownFileSystem = "own file system\n"

// ownMountPoint replaces ownFileSystem if that file system is mounted at the pool's directory itself.
const ownMountPoint = "own mount point\n"

// WasOpenedBefore reports whether this node has opened a pool of that name before, and whether the
// pool had its own file system. A node that lost its data directory and rejoined has no marker
// file. WasOpenedBefore then consults the pools that the cluster reported at the join. Otherwise
// the node would mistake an empty mount point for a new pool.
func WasOpenedBefore(dataDir, name string) (used, own bool, err error) {
	data, err := os.ReadFile(filepath.Join(dataDir, "pools", name))
	if !errors.Is(err, os.ErrNotExist) {
		return err == nil, string(data) == ownFileSystem || string(data) == ownMountPoint, err
	}
	id, err := cluster.DescribeIdentity(dataDir)
	if errors.Is(err, cairn.ErrNotFound) {
		return false, false, nil
	}
	return err == nil && FindFormerPool(id, name) != nil, false, err
}

// ListOpenedBefore returns the names of the pools that this data directory has marker files for.
func ListOpenedBefore(dataDir string) (names []string, _ error) {
	entries, err := os.ReadDir(filepath.Join(dataDir, "pools"))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return names, err
}

// FindFormerPool returns the named pool among those that the node had before it rejoined, or nil.
func FindFormerPool(id *cluster.Identity, name string) *cairn.Pool {
	for i := range id.Pools {
		if id.Pools[i].Name == name {
			return &id.Pools[i]
		}
	}
	return nil
}

// recordPoolUsed writes the marker file which records that the pool has been initialized. If power
// fails before the file is written, the next start treats the pool as new, and may mistake an
// unmounted disk for an empty pool. The pool's shares are then reported as missing, but are not
// re-created empty.
func recordPoolUsed(dataDir string, config Config) error {
	text := ""
	if own, err := isOnOwnFileSystem(config.Path); err != nil {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	} else if own {
		if text = ownFileSystem; isMountPoint(config.Path) {
			text = ownMountPoint
		}
	}
	dir := filepath.Join(dataDir, "pools")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	}
	// Rewrite the marker file only if its content changes. Ignore a rewrite that fails on a full
	// system disk, so that the pool stays available.
	path := filepath.Join(dir, config.Name)
	old, readErr := os.ReadFile(path)
	if readErr == nil && string(old) == text {
		return nil
	}
	err := os.WriteFile(path, []byte(text), 0o600)
	if err != nil && (readErr != nil || !errors.Is(err, unix.ENOSPC)) {
		return fmt.Errorf("record the pool in the data directory: %w", err)
	}
	return nil
}

// isMountPoint is false if the kernel cannot tell, as before Linux 5.8.
func isMountPoint(path string) bool {
	var stat unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, path, 0, 0, &stat) == nil && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

// isOnOwnFileSystem reports whether path is on a different file system than the root directory. It
// returns false for an empty path.
func isOnOwnFileSystem(path string) (bool, error) {
	if path == "" {
		return false, nil
	}
	var root, pool unix.Stat_t
	err := unix.Stat(path, &pool)
	if errors.Is(err, unix.ENOENT) { // Opening a new pool creates the last directory.
		path = filepath.Dir(filepath.Clean(path))
		err = unix.Stat(path, &pool)
	}
	if err := errors.Join(err, unix.Stat("/", &root)); err != nil {
		return false, fmt.Errorf("%s: %w", path, err)
	}
	return root.Dev != pool.Dev, nil
}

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
