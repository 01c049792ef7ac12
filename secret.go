package cairn

import (
	"crypto/sha256"
	"crypto/subtle"
)

// Secret is the salted SHA-256 hash of a password. A generated password has 160 random bits, so
// dictionary attacks are impossible and a slow hash would only add load. A password that a user
// chose for an access rule is only as safe from a reader of the state as it is hard to guess.
type Secret struct {
	Salt []byte
	Hash []byte
}

// HashSecret returns the Secret to store for a password: SHA-256(salt || password).
func HashSecret(salt []byte, password string) Secret {
	return Secret{Salt: salt, Hash: hashPassword(salt, password)}
}

// Matches reports whether password hashes to the secret. The comparison runs in constant time. The
// zero Secret matches no password.
func (s Secret) Matches(password string) bool {
	return len(s.Salt) > 0 && subtle.ConstantTimeCompare(s.Hash, hashPassword(s.Salt, password)) == 1
}

func hashPassword(salt []byte, password string) []byte {
	h := sha256.New()
	h.Write(salt)
	h.Write([]byte(password))
	return h.Sum(nil)
}
