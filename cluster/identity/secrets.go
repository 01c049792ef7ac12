package identity

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/seal"
)

// encryptedHeader starts each secret file of a locked directory.
const encryptedHeader = "cairn-locked-v1\n"

// replacedSuffix names a second link to a file that is being replaced. The link keeps the old blocks
// allocated until they are overwritten, also across a crash.
const replacedSuffix = ".replaced"

// secretFiles reads and writes the files of one identity directory that contain keys.
type secretFiles struct {
	dir  string
	disk disk

	mu  sync.Mutex
	key Key // nil unless the directory is locked
}

// disk has the calls that change a directory, so that tests can inject faults.
type disk struct {
	replace func(dir, name string, data []byte) error
	link    func(path, second string) error
	erase   func(path string) error
}

func newSecretFiles(dir string, key Key) *secretFiles {
	return &secretFiles{dir: dir, key: key, disk: disk{replace: replaceFile, link: os.Link, erase: eraseFile}}
}

func (f *secretFiles) path(name string) string { return filepath.Join(f.dir, name) }

// readSecret returns the content of a secret file. It accepts a plain file in a locked directory,
// because a crash can interrupt the locking.
func (f *secretFiles) readSecret(name string) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	data, err := os.ReadFile(f.path(name))
	sealed, isEncrypted := bytes.CutPrefix(data, []byte(encryptedHeader))
	if err != nil || !isEncrypted {
		return data, err
	}
	if f.key == nil {
		return nil, fmt.Errorf("%s: is encrypted, but %s is missing: %w", f.path(name), fileLock, cairn.ErrCorrupt)
	}
	if data, err = seal.Key(f.key).Open(seal.SecretFile, name, sealed); err != nil {
		return nil, fmt.Errorf("%s: cannot be decrypted: %w", f.path(name), cairn.ErrCorrupt)
	}
	return data, nil
}

// writeSecret atomically and durably replaces a secret file. It encrypts the file if the directory
// is locked.
func (f *secretFiles) writeSecret(name string, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	data, err := f.encode(name, data)
	if err != nil {
		return err
	}
	return f.disk.replace(f.dir, name, data)
}

// overwriteSecret is writeSecret for a file whose former content must not survive.
func (f *secretFiles) overwriteSecret(name string, data []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	data, err := f.encode(name, data)
	if err != nil {
		return err
	}
	return f.replaceAndErase(name, data)
}

func (f *secretFiles) encode(name string, data []byte) ([]byte, error) {
	if f.key == nil {
		return data, nil
	}
	sealed, err := seal.Key(f.key).Seal(seal.SecretFile, name, data)
	return append([]byte(encryptedHeader), sealed...), err
}

func (f *secretFiles) isLocked() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.key != nil
}

// isPublic reports whether a file of a locked directory stays readable. Any other file is a secret.
func isPublic(name string) bool {
	return slices.Contains([]string{fileIdentity, fileLocation, fileCACert, fileRestore, fileLock}, name)
}

// encryptAll encrypts each plain secret file, and erases what interrupted writes have left. The
// caller holds f.mu.
func (f *secretFiles) encryptAll() error {
	if err := f.eraseLeftovers(); err != nil {
		return err
	}
	names, err := f.listFiles()
	if err != nil {
		return err
	}
	for _, name := range names {
		if isPublic(strings.TrimSuffix(name, ".tmp")) {
			continue
		}
		data, err := os.ReadFile(f.path(name))
		if err != nil {
			return fmt.Errorf("identity: %w", err)
		}
		if bytes.HasPrefix(data, []byte(encryptedHeader)) {
			continue
		}
		if data, err = f.encode(name, data); err != nil {
			return err
		}
		if err := f.replaceAndErase(name, data); err != nil {
			return err
		}
	}
	return nil
}

func (f *secretFiles) listFiles() (names []string, _ error) {
	entries, err := os.ReadDir(f.dir)
	if err != nil {
		return nil, fmt.Errorf("identity: %w", err)
	}
	for _, entry := range entries {
		if entry.Type().IsRegular() || entry.Type() == fs.ModeSymlink {
			names = append(names, entry.Name())
		}
	}
	return names, nil
}

// replaceAndErase writes a file, and overwrites its former blocks. The caller holds f.mu.
func (f *secretFiles) replaceAndErase(name string, data []byte) error {
	if err := f.eraseLeftovers(); err != nil {
		return err
	}
	if err := f.disk.link(f.path(name), f.path(name+replacedSuffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("identity: %w", err)
	}
	if err := f.disk.replace(f.dir, name, data); err != nil {
		return err
	}
	return f.eraseLeftovers()
}

// eraseLeftovers erases replaced and temporary files. The caller holds f.mu.
func (f *secretFiles) eraseLeftovers() error {
	names, err := f.listFiles()
	if err != nil {
		return err
	}
	for _, name := range names {
		current, isReplaced := strings.CutSuffix(name, replacedSuffix)
		// The writers of these two files do not hold f.mu.
		if !isReplaced && (!strings.HasSuffix(name, ".tmp") || name == fileLocation+".tmp" || name == fileCACert+".tmp") {
			continue
		}
		// The replacement must be durable before the old content is destroyed.
		if err := syncDir(f.dir); err != nil {
			return err
		}
		erase := f.disk.erase
		if isReplaced {
			isInUse, err := isSameFile(f.path(name), f.path(current))
			if err != nil {
				return err
			}
			if isInUse {
				erase = os.Remove
			}
		}
		if err := erase(f.path(name)); err != nil {
			return fmt.Errorf("identity: %w", err)
		}
	}
	return nil
}

func isSameFile(existing, other string) (bool, error) {
	a, err := os.Lstat(existing)
	if err != nil {
		return false, fmt.Errorf("identity: %w", err)
	}
	b, err := os.Lstat(other)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("identity: %w", err)
	}
	return err == nil && os.SameFile(a, b), nil
}

// eraseFile overwrites a small file with zeros, and removes it. The old blocks can survive on a
// copy-on-write file system, and on flash memory. The target of a symbolic link is not changed.
func eraseFile(path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|syscall.O_NOFOLLOW, 0)
	if errors.Is(err, syscall.ELOOP) {
		return os.Remove(path)
	}
	if err != nil {
		return err
	}
	info, err := file.Stat()
	if err == nil {
		_, err = file.Write(make([]byte, info.Size()))
	}
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Remove(path)
}
