package seal

import (
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
)

// StatePassphrase returns the passphrase of the cluster's state in a repository. Its prefix tells
// it from a password. The salt must be random, because each earlier state contains the key.
func (k Key) StatePassphrase(salt string) (string, error) {
	secret, err := hkdf.Key(sha256.New, k, []byte(salt), "state-passphrase", 20)
	if err != nil {
		return "", fmt.Errorf("passphrase of the state: %w", err)
	}
	return "state-" + hex.EncodeToString(secret), nil
}
