// Package pooldir provides helpers for pools that store replicas in a directory: a lock against
// other processes, ownership marks, and atomic, durable renames. Each replica is a directory that
// is named after its ID and contains its ownership mark, a small JSON file.
//
// The remaining layout of a replica, and the steps that create one, are up to the driver.
package pooldir

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Reserved names in a pool directory.
const (
	PoolFile    = ".cairn-pool"    // ownership mark of the pool
	ReplicaFile = ".cairn-replica" // ownership mark of a replica, in the replica's directory
	Work        = ".cairn-work"    // directory for replicas that are being created or deleted
)

// Format is the format version of ownership marks. Increase it when an older binary could misread a
// mark.
const Format = 1

// SharedFormat is the format of a replica whose snapshots share data with it. Releases that would
// write to such a replica without preserving that data reject the format.
const SharedFormat = 2

// ErrNoMark reports that an ownership mark certainly does not exist. After any other error, it is
// unknown whether one exists.
var ErrNoMark = errors.New("has no ownership mark")

// PoolMark is the content of PoolFile. It identifies the pool that a directory belongs to.
type PoolMark struct {
	Format int          `json:"format"`
	Pool   cairn.PoolID `json:"pool"`
}

// Lock opens and exclusively locks a pool's directory. It returns cairn.ErrInUse if another process
// holds the lock.
func Lock(path string) (*os.File, error) {
	dir, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	switch err = awaitLock(dir); {
	case err == nil:
		return dir, nil
	case errors.Is(err, unix.EWOULDBLOCK):
		err = fmt.Errorf("open in another process: %w", cairn.ErrInUse)
	default:
		err = fmt.Errorf("lock: %w", err)
	}
	return nil, errors.Join(err, dir.Close())
}

// awaitLock outlasts the children of a killed server, which hold its lock until they call exec.
func awaitLock(dir *os.File) error {
	const timeout, interval = 2 * time.Second, 20 * time.Millisecond
	for start := time.Now(); ; time.Sleep(interval) {
		err := unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if !errors.Is(err, unix.EWOULDBLOCK) || time.Since(start) >= timeout {
			return err
		}
	}
}

// Unlock releases the lock and closes the directory. It unlocks explicitly, because a child process
// that has forked but not yet called exec also holds the descriptor.
func Unlock(dir *os.File) error {
	return errors.Join(unix.Flock(int(dir.Fd()), unix.LOCK_UN), dir.Close())
}

// Check verifies that the directory is the given pool. Call it before reporting an object as
// absent: if the pool's disk is not mounted, every object appears to be absent.
func Check(path string, pool cairn.PoolID) error {
	switch m, err := readMarkFile[PoolMark](path, PoolFile); {
	case errors.Is(err, ErrNoMark):
		return fmt.Errorf("%w of a pool; is its disk mounted?: %w", ErrNoMark, cairn.ErrUnavailable)
	case err != nil:
		return err
	case m.Pool != pool:
		return fmt.Errorf("%w, not to %s: %w", drivers.OwnerError(m.Pool), pool, cairn.ErrPrecondition)
	}
	return nil
}

// ReadMark reads the replica ownership mark in dir. It does not check which replica the mark names.
func ReadMark[M any](dir string) (M, error) { return readMarkFile[M](dir, ReplicaFile) }

func readMarkFile[M any](dir, name string) (m M, err error) {
	data, err := os.ReadFile(filepath.Join(dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return m, ErrNoMark
	}
	if err != nil {
		return m, err
	}
	format, err := parseFormat(data)
	if err == nil && format != Format && (format != SharedFormat || name != ReplicaFile) {
		return m, fmt.Errorf("mark in %s: has format %d and this binary understands %d: %w", dir, format, Format, cairn.ErrUpgrade)
	}
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err != nil {
		return m, fmt.Errorf("mark in %s: %w: %w", dir, cairn.ErrCorrupt, err)
	}
	return m, nil
}

// parseFormat returns the format of a mark. A mark may list thousands of snapshots, so it is parsed
// only if it does not start with a known format.
func parseFormat(data []byte) (int, error) {
	for _, format := range []int{Format, SharedFormat} {
		if bytes.HasPrefix(data, fmt.Appendf(nil, `{"format":%d,`, format)) {
			return format, nil
		}
	}
	var header struct{ Format int }
	err := json.Unmarshal(data, &header)
	return header.Format, err
}

// List returns the result of stat for every replica in the pool. It fails if any replica cannot be
// read, because the list would be incomplete. Corrupt ones cause a drivers.IncompleteListError.
func List(path string, pool cairn.PoolID, stat func(cairn.ReplicaID) (drivers.Object, error)) ([]drivers.Object, error) {
	ids, err := Candidates(path, pool)
	if err != nil {
		return nil, err
	}
	var list drivers.IncompleteListError
	for _, id := range ids {
		object, err := stat(id)
		switch {
		case errors.Is(err, cairn.ErrNotFound), errors.Is(err, drivers.ErrForeign):
			continue // The entry was deleted concurrently or is unmanaged.
		case errors.Is(err, cairn.ErrCorrupt):
			list.Corrupt, list.Err = append(list.Corrupt, id), cmp.Or(list.Err, fmt.Errorf("replica %s: %w", id, err))
		case err != nil:
			return nil, fmt.Errorf("replica %s: %w", id, err)
		default:
			list.Objects = append(list.Objects, object)
		}
	}
	if list.Err != nil {
		return nil, &list
	}
	return list.Objects, nil
}

// Candidates returns the sorted, unique names that could be replicas, including incomplete ones. It
// omits a directory whose mark names a different replica: that is a manual copy, which Cairn does
// not own.
func Candidates(path string, pool cairn.PoolID) ([]cairn.ReplicaID, error) {
	if err := Check(path, pool); err != nil {
		return nil, err
	}
	var ids []cairn.ReplicaID
	// Read Work first, so that a replica that is concurrently renamed out of it is still found.
	for _, dir := range []string{filepath.Join(path, Work), path} {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		for _, entry := range entries {
			if cairn.CheckName("replica", entry.Name()) == nil {
				ids = append(ids, cairn.ReplicaID(entry.Name()))
			}
		}
	}
	slices.Sort(ids)
	return slices.DeleteFunc(slices.Compact(ids), func(id cairn.ReplicaID) bool {
		m, err := ReadMark[struct{ ID cairn.ReplicaID }](filepath.Join(path, string(id)))
		return err == nil && m.ID != id
	}), nil
}
