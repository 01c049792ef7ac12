package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
)

// secretFile writes a key file atomically with mode 0600. It replaces an existing file only if its
// force field is set. Callers open it before they generate the key, so that they detect an
// unwritable path before a key can be lost.
type secretFile struct {
	path  string
	force bool
	temp  *os.File
}

// openSecretFile creates the temporary file for path. It fails if path exists, unless force is set.
func openSecretFile(path string, force bool) (*secretFile, error) {
	// By the time commit fails, the caller may have revoked the old secret.
	if info, err := os.Stat(path); force && err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("file %s: is not a regular file: %w", path, cairn.ErrInvalid)
	}
	// The temporary file has a fixed name, so that a secret left by a killed run is found and
	// removed.
	tempPath := filepath.Join(filepath.Dir(path), "."+filepath.Base(path)+".tmp")
	if err := os.Remove(tempPath); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("file %s: %w", path, unwrapPathError(err))
	}
	if !force {
		switch _, err := os.Lstat(path); {
		case err == nil:
			return nil, fileExistsError(path)
		case !errors.Is(err, fs.ErrNotExist):
			return nil, fmt.Errorf("file %s: %w", path, err)
		}
	}
	temp, err := os.OpenFile(tempPath, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, fmt.Errorf("file %s: %w", path, unwrapPathError(err))
	}
	return &secretFile{path: path, force: force, temp: temp}, nil
}

// unwrapPathError strips the path from err, for example a temporary file's name, which would
// confuse the user.
func unwrapPathError(err error) error {
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		return pathErr.Err
	}
	return err
}

func fileExistsError(path string) error {
	return fmt.Errorf("file %s: %w; choose another one with --out", path, cairn.ErrExists)
}

// commit writes and syncs data, and then publishes the file under its final name.
func (f *secretFile) commit(data []byte) error {
	_, err := f.temp.Write(data)
	if err = errors.Join(err, f.temp.Sync()); err != nil {
		return fmt.Errorf("file %s: %w", f.path, err)
	}
	// failpoint: secret-written
	if f.force {
		err = os.Rename(f.temp.Name(), f.path)
	} else if err = os.Link(f.temp.Name(), f.path); errors.Is(err, fs.ErrExist) {
		return fileExistsError(f.path)
	}
	if err != nil {
		return fmt.Errorf("file %s: %w", f.path, err)
	}
	// failpoint: secret-named
	return syncDir(filepath.Dir(f.path))
}

// close closes the temporary file and removes it if it still exists.
func (f *secretFile) close() error {
	err := f.temp.Close()
	if removed := os.Remove(f.temp.Name()); !errors.Is(removed, fs.ErrNotExist) {
		err = errors.Join(err, removed)
	}
	return err
}

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
