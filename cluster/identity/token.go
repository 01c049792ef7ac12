package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// Lifetimes of a join token.
const (
	DefaultTokenTTL = time.Hour
	MaxTokenTTL     = 24 * time.Hour
)

const secretBytes = 32

// Token lets one machine join once. If Name is empty, the machine chooses it. A token contains a
// secret, so it is shown to the operator but never stored.
type Token struct {
	ID          cairn.TokenID   `json:"id"`
	Cluster     cairn.ClusterID `json:"cluster"`
	ClusterName string          `json:"cluster_name"`
	// Fingerprint identifies the CA. The joining machine verifies it before it sends the secret.
	Fingerprint string       `json:"fingerprint"`
	Node        cairn.NodeID `json:"node"`
	Name        string       `json:"name"`
	Secret      []byte       `json:"secret"`
	Addresses   []string     `json:"addresses"`
	ExpiresAt   int64        `json:"expires"` // expiry time in Unix nanoseconds
	// Incarnation is the generation number for a rejoining node's new data directory. It is 0 for a
	// new node.
	Incarnation int64 `json:"incarnation,omitempty"`
}

// NewSecret returns a secret for a token.
func NewSecret() ([]byte, error) {
	secret := make([]byte, secretBytes)
	if _, err := rand.Read(secret); err != nil {
		return nil, fmt.Errorf("join token: %w", err)
	}
	return secret, nil
}

// SecretHash returns the hash of a token's secret, which the cluster stores instead of the secret.
func SecretHash(secret []byte) []byte {
	sum := sha256.Sum256(secret)
	return sum[:]
}

// TokenTTL returns the default lifetime if ttl is 0, and an error if ttl is out of range.
func TokenTTL(ttl time.Duration) (time.Duration, error) {
	switch {
	case ttl == 0:
		return DefaultTokenTTL, nil
	case ttl < 0 || ttl > MaxTokenTTL:
		return 0, fmt.Errorf("join token: lifetime %s: want more than 0 and at most %s: %w", ttl, MaxTokenTTL, cairn.ErrInvalid)
	}
	return ttl, nil
}

// Encode returns the token as a single base64 string.
func (t Token) Encode() (string, error) {
	data, err := json.Marshal(t)
	if err != nil {
		return "", fmt.Errorf("join token: %w", err)
	}
	return base64.RawURLEncoding.EncodeToString(data), nil
}

// ParseToken decodes a token that an operator pasted. Its errors never include the text, which
// contains a secret.
func ParseToken(text string) (Token, error) {
	data, err := base64.RawURLEncoding.DecodeString(strings.TrimSpace(text))
	if err != nil {
		return Token{}, fmt.Errorf("join token: is incomplete; paste the whole line that `cairn node token create` printed: %w", cairn.ErrInvalid)
	}
	var token Token
	if err := json.Unmarshal(data, &token); err != nil {
		return Token{}, fmt.Errorf("join token: is incomplete; paste the whole line that `cairn node token create` printed: %w", cairn.ErrInvalid)
	}
	if token.ID == "" || token.Cluster == "" || token.Node == "" || len(token.Secret) != secretBytes ||
		len(token.Fingerprint) != 2*sha256.Size || len(token.Addresses) == 0 {
		return Token{}, fmt.Errorf("join token: a part is missing; create a new one with `cairn node token create`: %w", cairn.ErrInvalid)
	}
	return token, nil
}
