package identity

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/seal"
)

// lockVersion is the format of lock.json.
const lockVersion = 1

var (
	// ErrLocked means that a data directory is locked, and that the caller has not given its key.
	ErrLocked = fmt.Errorf("is locked: %w", cairn.ErrPrecondition)
	// ErrWrongSecret means that the unlock command has printed another secret than before.
	ErrWrongSecret = fmt.Errorf("its output is not the secret that locks this node: %w", cairn.ErrPrecondition)
	// ErrNoUnlockCommand means that a machine cannot become a node, because it would store keys in
	// the clear.
	ErrNoUnlockCommand = fmt.Errorf("the cluster is locked, so this machine needs unlock_command in its configuration: %w", cairn.ErrPrecondition)
)

// Key encrypts the secret files of one locked data directory.
type Key []byte

// Lock is the content of lock.json: the directory's Key in two encrypted copies, called slots.
type Lock struct {
	Version     int
	CommandSlot []byte // opens with the output of the unlock command
	// Recovery is a copy of the cluster's record, so that the passphrase works without a quorum. It
	// is empty only while the node joins.
	Recovery     cairn.RecoveryKey
	RecoverySlot []byte // opens with the private part of Recovery
	Check        []byte // a constant that is encrypted with the Key
}

// ReadLock returns the lock of a data directory, or nil if the directory is not locked.
func ReadLock(dataDir string) (*Lock, error) { return readLock(identityDir(dataDir)) }

func readLock(dir string) (*Lock, error) {
	path := filepath.Join(dir, fileLock)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("identity: %w", err)
	}
	l := new(Lock)
	switch err := json.Unmarshal(data, l); {
	case l.Version > lockVersion:
		return nil, fmt.Errorf("%s: has format %d, but this program reads format %d: %w", path, l.Version, lockVersion, cairn.ErrUpgrade)
	case err != nil || len(l.Check) == 0:
		return nil, fmt.Errorf("%s: is damaged: %w", path, cairn.ErrCorrupt)
	}
	return l, nil
}

// OpenWithSecret returns the key, given the output of the unlock command.
func (l *Lock) OpenWithSecret(secret []byte) (Key, error) {
	key, err := seal.Key(secret).Open(seal.CommandSlot, "", l.CommandSlot)
	if err != nil || !l.Accepts(key) {
		return nil, ErrWrongSecret
	}
	return key, nil
}

// OpenWithPassphrase returns the key, given the recovery passphrase.
func (l *Lock) OpenWithPassphrase(passphrase string) (Key, error) {
	private, err := openRecoveryKey(l.Recovery, passphrase)
	if err != nil {
		return nil, err
	}
	key, err := decryptAge(l.RecoverySlot, private)
	if err != nil || !l.Accepts(key) {
		return nil, fmt.Errorf("%s: its recovery slot is damaged: %w", fileLock, cairn.ErrCorrupt)
	}
	return key, nil
}

// Accepts reports whether key is the directory's key.
func (l *Lock) Accepts(key Key) bool {
	text, err := seal.Key(key).Open(seal.SecretFile, fileLock, l.Check)
	return err == nil && len(key) == KeyBytes && string(text) == encryptedHeader
}

// Lock encrypts the node's secret files, and overwrites the plain ones. It can be repeated after any
// failure. If the node is locked already, it only adopts recovery, and does not call readSecret.
func (i *Identity) Lock(recovery cairn.RecoveryKey, readSecret func() ([]byte, error)) error {
	var secret []byte
	if !i.files.isLocked() {
		var err error
		if secret, err = readSecret(); err != nil {
			return err
		}
	}
	i.caFilesMu.Lock()
	defer i.caFilesMu.Unlock()
	if err := i.files.lock(secret, recovery); err != nil {
		return err
	}
	record, err := readIdentityRecord(i.dataDir)
	if err != nil || record.HasKeysFile {
		return err
	}
	return i.writeIdentityFile(i.files, record.Cluster.CAFingerprint)
}

// CheckLockFile returns an error if the node is locked, but has lost its slots.
func (i *Identity) CheckLockFile() error {
	if !i.files.isLocked() {
		return nil
	}
	l, err := readLock(i.files.dir)
	if l == nil && err == nil {
		return i.files.missingLockError()
	}
	return err
}

// CheckStored reads the node's files as its next start would.
func (i *Identity) CheckStored(key Key) error {
	i.caFilesMu.Lock()
	defer i.caFilesMu.Unlock()
	_, err := Open(i.dataDir, key)
	return err
}

func (f *secretFiles) missingLockError() error {
	return fmt.Errorf("%s: is missing, so this node cannot start again: %w", f.path(fileLock), cairn.ErrCorrupt)
}

// Rebind makes secret, in place of the former one, open the node's data directory. It writes both
// slots, so it also replaces a lock that is missing or damaged.
func (i *Identity) Rebind(secret []byte, recovery cairn.RecoveryKey) error {
	f := i.files
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.key == nil {
		return fmt.Errorf("node %s: is not locked: %w", i.Name, cairn.ErrPrecondition)
	}
	l, err := newLock(f.key, secret)
	if err != nil {
		return err
	}
	l.Recovery = recovery
	if l.RecoverySlot, err = encryptForRecovery(f.key, recovery); err != nil {
		return err
	}
	return f.writeLock(l)
}

// lock creates or updates lock.json, and then encrypts all plain files. It uses secret only for a new
// lock.
func (f *secretFiles) lock(secret []byte, recovery cairn.RecoveryKey) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	l, err := readLock(f.dir)
	if err != nil {
		return err
	}
	key, exists := f.key, l != nil
	switch {
	case !exists && key != nil:
		return f.missingLockError()
	case !exists:
		key = make(Key, KeyBytes)
		rand.Read(key)
		l, err = newLock(key, secret)
	case key == nil: // An earlier call has written the file, but has seen an error.
		key, err = l.OpenWithSecret(secret)
	}
	if err != nil {
		return err
	}
	if l.Recovery != recovery || f.key == nil {
		if recovery != (cairn.RecoveryKey{}) {
			if l.RecoverySlot, err = encryptForRecovery(key, recovery); err != nil {
				return err
			}
		}
		l.Recovery = recovery
		if err := f.writeLock(l); err != nil {
			return err
		}
	}
	f.key = key // No file depends on the key before its slots are durable.
	return f.encryptAll()
}

func newLock(key Key, secret []byte) (l *Lock, err error) {
	if len(secret) == 0 {
		return nil, ErrNoUnlockCommand
	}
	l = &Lock{Version: lockVersion}
	if l.CommandSlot, err = seal.Key(secret).Seal(seal.CommandSlot, "", key); err != nil {
		return nil, err
	}
	l.Check, err = seal.Key(key).Seal(seal.SecretFile, fileLock, []byte(encryptedHeader))
	return l, err
}

// writeLock overwrites the former slots, because a retired secret or passphrase would open them.
func (f *secretFiles) writeLock(l *Lock) error {
	data, err := json.MarshalIndent(l, "", "\t")
	if err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	return f.replaceAndErase(fileLock, data)
}

// useSecret prepares a staging directory for a machine that has the secret, or none. It keeps the
// encrypted files of an earlier attempt only if the secret opens them.
func (s *stagingDir) useSecret(secret []byte) error {
	l, err := readLock(s.dir)
	if err != nil {
		return err
	}
	if l != nil {
		if s.key, err = l.OpenWithSecret(secret); err == nil {
			return nil
		}
		if err := s.dropLock(); err != nil {
			return err
		}
	}
	if len(secret) == 0 {
		return nil
	}
	// An earlier attempt without a command may have left this file, with the keys in it.
	if err := eraseFile(s.path(fileIdentity)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("identity: %w", err)
	}
	return s.lock(secret, cairn.RecoveryKey{})
}

// dropLock removes the lock of a staging directory, and the files that depend on it.
func (s *stagingDir) dropLock() error {
	names, err := s.listFiles()
	if err != nil {
		return err
	}
	for _, name := range names {
		data, err := os.ReadFile(s.path(name))
		if err == nil && bytes.HasPrefix(data, []byte(encryptedHeader)) {
			err = os.Remove(s.path(name))
		}
		if err != nil {
			return fmt.Errorf("identity: %w", err)
		}
	}
	if err := errors.Join(syncDir(s.dir), os.RemoveAll(s.path(fileLock))); err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	s.key = nil
	return syncDir(s.dir)
}

// addRecovery completes the lock of a staging directory.
func (s *stagingDir) addRecovery(recovery cairn.RecoveryKey) error {
	if !s.isLocked() {
		return ErrNoUnlockCommand
	}
	return s.lock(nil, recovery)
}
