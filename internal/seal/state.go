package seal

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
)

// StatePassphrase returns the passphrase of the cluster's state in a repository. It is derived, so the
// copy that an administrator has kept never becomes outdated. Its prefix tells it from a password.
func (k Key) StatePassphrase() (string, error) {
	secret, err := hkdf.Key(sha256.New, k, nil, "state-passphrase", 20)
	if err != nil {
		return "", fmt.Errorf("passphrase of the state: %w", err)
	}
	return "state-" + hex.EncodeToString(secret), nil
}
