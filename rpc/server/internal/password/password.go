// Package password hashes and checks the passwords that people choose. It bounds the memory and
// processors that hashing takes, and the rate at which a client can guess.
package password

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"fmt"
	"strings"
	"time"

	"golang.org/x/crypto/argon2"

	"github.com/cairn-storage/cairn"
)

// MaxBytes limits the length of a password.
const MaxBytes = 1024

// The parameters of Argon2id are the minimum that OWASP recommends, because a node's processors
// also serve data. phcPrefix records them in each hash.
const (
	memoryKiB, passes, lanes = 19 << 10, 2, 1
	phcPrefix                = "$argon2id$v=19$m=19456,t=2,p=1$"
	saltBytes, hashBytes     = 16, 32
)

const (
	maxConcurrentHashes = 2
	maxWait             = 20 * time.Second // for a turn to hash
)

// ErrWrong is the error for a wrong password, and for a user who is unknown or has none.
var ErrWrong = fmt.Errorf("login: the user name or password is wrong: %w", cairn.ErrUnauthenticated)

// Checker hashes and checks passwords. It is safe for concurrent use.
type Checker struct {
	slots chan struct{}
	*throttle
}

// NewChecker returns a Checker that reads the time from now.
func NewChecker(now func() time.Time) *Checker {
	return &Checker{make(chan struct{}, maxConcurrentHashes), newThrottle(now)}
}

// Hash returns the salted hash of a password in PHC format.
func (c *Checker) Hash(ctx context.Context, password string) (string, error) {
	if password == "" || len(password) > MaxBytes {
		return "", fmt.Errorf("password: want 1 to %d bytes: %w", MaxBytes, cairn.ErrInvalid)
	}
	if err := c.acquire(ctx); err != nil {
		return "", err
	}
	defer c.release()
	salt := make([]byte, saltBytes)
	rand.Read(salt)
	return encode(password, salt), nil
}

// Check returns nil if the password matches the hash. It takes as long for an empty hash, which
// matches nothing. After too many failures it returns cairn.ErrBusy without checking.
func (c *Checker) Check(ctx context.Context, a Attempt, hash, password string) error {
	if err := c.admit(a); err != nil {
		return err
	}
	if err := c.acquire(ctx); err != nil {
		return err
	}
	defer c.release()
	// Check the limit again, or all guesses that were sent at once would pass it.
	if err := c.admit(a); err != nil {
		return err
	}
	text, _, _ := strings.Cut(strings.TrimPrefix(hash, phcPrefix), "$")
	salt, _ := base64.RawStdEncoding.DecodeString(text) // A malformed hash matches nothing.
	matches := subtle.ConstantTimeCompare([]byte(encode(password, salt)), []byte(hash)) == 1
	if c.record(a, matches); !matches {
		return ErrWrong
	}
	return nil
}

func encode(password string, salt []byte) string {
	key := argon2.IDKey([]byte(password), salt, passes, memoryKiB, lanes, hashBytes)
	return phcPrefix + base64.RawStdEncoding.EncodeToString(salt) + "$" + base64.RawStdEncoding.EncodeToString(key)
}

func (c *Checker) acquire(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	select {
	case c.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("password: this node is busy with other logins; try again: %w", cairn.ErrUnavailable)
	}
}

func (c *Checker) release() { <-c.slots }
