// Package seal encrypts the secrets that are stored in the replicated state.
package seal

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"fmt"

	"github.com/cairn-storage/cairn"
)

// Purpose selects the key that is derived from the cluster's key. Stored secrets depend on the
// values, so they never change.
type Purpose string

// The kinds of secret.
const (
	DocumentSecret  Purpose = "document-secret"
	ServicePassword Purpose = "security-service-password" // The owner is the service's ID.
	ServerIdentity  Purpose = "share-server-identity"     // The owner is the server's ID.
	NodeIdentity    Purpose = "node-identity"             // The owner is the node's ID.
	LoginPassword   Purpose = "login-password"            // The owner is the user's name.
	UserNTHash      Purpose = "user-nt-hash"              // It has no owner: a new user's name is not known yet.
	VolumeKey       Purpose = "volume-key"                // The owner is the key's ID. A wrapping key seals it.
	SecretFile      Purpose = "secret-file"               // The owner is the file's name. A data directory's key seals it.
	CommandSlot     Purpose = "command-slot"              // It has no owner. The output of an unlock command seals it.
	RepositoryKeys  Purpose = "repository-keys"           // The owner is the repository's section.
)

// Key is the cluster's key, which never changes and is part of a backup of the cluster.
type Key []byte

// Seal encrypts a secret so that it opens only for the same purpose and owner. An empty secret
// yields nil.
func (k Key) Seal(purpose Purpose, owner string, secret []byte) ([]byte, error) {
	if len(secret) == 0 {
		return nil, nil
	}
	aead, err := k.cipher(purpose)
	if err != nil {
		return nil, err
	}
	return aead.Seal(nil, nil, secret, []byte(owner)), nil
}

// Open decrypts the result of Seal. It returns cairn.ErrCorrupt if key, purpose or owner differ.
func (k Key) Open(purpose Purpose, owner string, sealed []byte) ([]byte, error) {
	if len(sealed) == 0 {
		return nil, nil
	}
	aead, err := k.cipher(purpose)
	if err != nil {
		return nil, err
	}
	secret, err := aead.Open(nil, nil, sealed, []byte(owner))
	if err != nil {
		return nil, fmt.Errorf("its secret cannot be decrypted with the cluster key: %w", cairn.ErrCorrupt)
	}
	return secret, nil
}

func (k Key) cipher(purpose Purpose) (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, k, nil, string(purpose), 32)
	if err != nil {
		return nil, fmt.Errorf("key for %s: %w", purpose, err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, fmt.Errorf("key for %s: %w", purpose, err)
	}
	return cipher.NewGCMWithRandomNonce(block)
}
