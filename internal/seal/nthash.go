package seal

import (
	"encoding/base64"
	"fmt"
	"unicode/utf16"

	//nolint:staticcheck // NTLM requires MD4 password hashes ([MS-NLMP] 3.3.2)
	"golang.org/x/crypto/md4"

	"github.com/cairn-storage/cairn"
)

// NTHash returns the hash with which an SMB server checks a password.
func NTHash(password string) [16]byte {
	h := md4.New()
	for _, unit := range utf16.Encode([]rune(password)) {
		h.Write([]byte{byte(unit), byte(unit >> 8)})
	}
	return [16]byte(h.Sum(nil))
}

// SealNTHash returns the encrypted NT hash of a user's password, as text.
func (k Key) SealNTHash(password string) (string, error) {
	hash := NTHash(password)
	sealed, err := k.Seal(UserNTHash, "", hash[:])
	return base64.RawStdEncoding.EncodeToString(sealed), err
}

// OpenNTHash decrypts the result of SealNTHash.
func (k Key) OpenNTHash(text string) (hash [16]byte, _ error) {
	sealed, err := base64.RawStdEncoding.DecodeString(text)
	if err != nil {
		return hash, fmt.Errorf("NT hash: %w: %w", err, cairn.ErrCorrupt)
	}
	plain, err := k.Open(UserNTHash, "", sealed)
	switch {
	case err != nil:
		return hash, fmt.Errorf("NT hash: %w", err)
	case len(plain) != len(hash):
		return hash, fmt.Errorf("NT hash: has %d bytes: %w", len(plain), cairn.ErrCorrupt)
	}
	return [16]byte(plain), nil
}
