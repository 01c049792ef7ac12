package identity

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/seal"
)

// fileKeyring has the wrapping keys. It exists once the node has one.
const fileKeyring = "wrapping.json"

// WrappingKey encrypts the keys of volumes. It is random and stays out of the Raft log, so that its
// destruction also destroys the deleted keys that old logs still contain.
type WrappingKey struct {
	Generation uint64
	Secret     []byte
}

// NewWrappingKey returns a successor of the key with the ID, which is empty for the first key.
func NewWrappingKey(previous string) WrappingKey {
	key := WrappingKey{Generation: generationOf(previous) + 1, Secret: make([]byte, KeyBytes)}
	rand.Read(key.Secret)
	return key
}

// ID returns the generation and a fingerprint. A failed rotation can leave two keys of one generation.
func (k WrappingKey) ID() string {
	sum := sha256.Sum256(append([]byte("wrapping-key-id"), k.Secret...))
	return fmt.Sprintf("%d-%x", k.Generation, sum[:8])
}

// generationOf returns the generation in the ID of a wrapping key, and 0 for "".
func generationOf(id string) uint64 {
	number, _, _ := strings.Cut(id, "-")
	generation, _ := strconv.ParseUint(number, 10, 64) // All IDs come from WrappingKey.ID.
	return generation
}

// Keyring is a set of wrapping keys. It is never modified.
type Keyring []WrappingKey

// Has reports whether the keyring has the key with the ID.
func (r Keyring) Has(id string) bool {
	_, err := r.find(id)
	return err == nil
}

func (r Keyring) find(id string) (seal.Key, error) {
	for _, key := range r {
		if key.ID() == id {
			return key.Secret, nil
		}
	}
	return nil, fmt.Errorf("wrapping key %s: is missing: %w", id, cairn.ErrUnavailable)
}

// Wrap encrypts the key of a volume with the wrapping key that has the ID by.
func (r Keyring) Wrap(by string, id cairn.VolumeKeyID, secret []byte) (cairn.VolumeKey, error) {
	wrapping, err := r.find(by)
	if err != nil {
		return cairn.VolumeKey{}, err
	}
	wrapped, err := wrapping.Seal(seal.VolumeKey, string(id), secret)
	return cairn.VolumeKey{ID: id, WrappedBy: by, Wrapped: wrapped}, err
}

// Unwrap decrypts the key of a volume.
func (r Keyring) Unwrap(key cairn.VolumeKey) ([]byte, error) {
	wrapping, err := r.find(key.WrappedBy)
	if err != nil {
		return nil, fmt.Errorf("volume key %s: %w", key.ID, err)
	}
	secret, err := wrapping.Open(seal.VolumeKey, string(key.ID), key.Wrapped)
	if err != nil || len(secret) != cairn.VolumeKeyBytes {
		return nil, fmt.Errorf("volume key %s: cannot be decrypted with wrapping key %s: %w", key.ID, key.WrappedBy, cairn.ErrCorrupt)
	}
	return secret, nil
}

// Keyring returns the wrapping keys that the node has stored.
func (i *Identity) Keyring() Keyring {
	if ring := i.keyring.Load(); ring != nil {
		return *ring
	}
	return nil
}

// AddWrappingKeys durably stores the keys that are not obsolete. current and used are as for
// DestroyWrappingKeys.
func (i *Identity) AddWrappingKeys(keys Keyring, current string, used []string) error {
	return i.updateKeyring(func(ring Keyring) Keyring {
		for _, key := range keys {
			if !ring.Has(key.ID()) && !key.isObsolete(current, used) {
				ring = append(ring, key)
			}
		}
		return ring
	})
}

// DestroyWrappingKeys deletes the keys that are older than the current one, and not in use. A newer
// key stays, because it belongs to a rotation that the caller's state does not show yet.
func (i *Identity) DestroyWrappingKeys(current string, used []string) error {
	return i.updateKeyring(func(ring Keyring) Keyring {
		return slices.DeleteFunc(ring, func(key WrappingKey) bool { return key.isObsolete(current, used) })
	})
}

func (k WrappingKey) isObsolete(current string, used []string) bool {
	return k.Generation < generationOf(current) && !slices.Contains(used, k.ID())
}

// updateKeyring publishes a change only when it is durable. change either adds or removes keys.
func (i *Identity) updateKeyring(change func(Keyring) Keyring) error {
	i.keyringMu.Lock()
	defer i.keyringMu.Unlock()
	ring := change(slices.Clone(i.Keyring()))
	if len(ring) == len(i.Keyring()) {
		return nil
	}
	if err := ring.store(i.files); err != nil {
		return err
	}
	// failpoint: rotation-stored
	i.keyring.Store(&ring)
	return nil
}

func (r Keyring) store(f *secretFiles) error {
	data, err := json.Marshal(r)
	if err = cmp.Or(err, r.validate()); err != nil {
		return fmt.Errorf("wrapping keys: %w", err)
	}
	return f.overwriteSecret(fileKeyring, data)
}

func (r Keyring) validate() error {
	if slices.ContainsFunc(r, func(key WrappingKey) bool { return len(key.Secret) != KeyBytes }) {
		return fmt.Errorf("a key has the wrong length: %w", cairn.ErrCorrupt)
	}
	return nil
}

func (i *Identity) loadKeyring() error {
	path := i.files.path(fileKeyring)
	data, err := i.files.readSecret(fileKeyring)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("identity: %w", err)
	}
	var ring Keyring
	if err := cmp.Or(json.Unmarshal(data, &ring), ring.validate()); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	i.keyring.Store(&ring)
	return nil
}
