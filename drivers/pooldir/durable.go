package pooldir

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
)

// Write writes and syncs a new ownership mark in a temporary file, which Replace then renames to
// file. The temporary name is fixed, so leftovers from a crash are overwritten instead of
// accumulating.
func Write[M any](file string, m M) error {
	data, err := json.Marshal(m)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(file+".tmp", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(append(data, '\n'))
	return errors.Join(err, f.Sync(), f.Close())
}

// Replace atomically and durably replaces file with the temporary file that Write created.
func Replace(file string) error {
	if err := os.Rename(file+".tmp", file); err != nil {
		return err
	}
	return Sync(filepath.Dir(file))
}

// Rename durably renames a directory, or returns drivers.ErrForeign if the new name is taken. The
// rename and the sync are one step, so no later call in this process can depend on a rename that is
// not durable. The driver must sync the renames of an earlier process when it opens the pool.
func Rename(from, to string) error { return renameAndSync(from, to, unix.RENAME_NOREPLACE) }

// Exchange atomically and durably swaps two directories.
func Exchange(a, b string) error { return renameAndSync(a, b, unix.RENAME_EXCHANGE) }

func renameAndSync(from, to string, flags uint) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, flags)
	switch {
	case errors.Is(err, unix.EEXIST):
		return fmt.Errorf("%s: %w", to, drivers.ErrForeign)
	case err != nil:
		return fmt.Errorf("rename %s to %s: %w", from, to, err)
	}
	return Sync(filepath.Dir(from), filepath.Dir(to))
}

// Sync makes the entries of directories durable.
func Sync(dirs ...string) error {
	for _, path := range dirs {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return fmt.Errorf("sync %s: %w", path, err)
		}
	}
	return nil
}
