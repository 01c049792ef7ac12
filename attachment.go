package cairn

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"math/big"
	"strings"
)

// AttachmentSecret derives the 160-bit secret of a volume attachment, and returns it with the
// salted hash to store. The secret depends only on the cluster key and the attachment ID, so every
// node can recompute it although it is never stored. Two attachments of the same host have
// different secrets.
func AttachmentSecret(key []byte, id RuleID) (string, Secret) {
	secret := strings.ToLower(base32.StdEncoding.EncodeToString(deriveKey(key, "attachment", string(id))[:20]))
	return secret, HashSecret(deriveKey(key, "attachment-salt", string(id))[:16], secret)
}

// FencedHost is an attachment that has ended because its host may have lost unflushed writes. A
// user can enable it again with the same secret. The fields are those of its AccessRule.
type FencedHost struct {
	Rule           RuleID
	Host           string
	Level          AccessLevel
	Initiator      string
	Consumer       string
	HasNodeAddress bool
	Since          int64  // when it was fenced, in Unix nanoseconds
	Network        string `json:",omitempty" since:"11"`
	Portals        string `json:",omitempty" since:"11"` // separated by spaces, so that the type stays comparable
}

// deriveKey returns the HMAC-SHA256 of purpose and input under key.
func deriveKey(key []byte, purpose, input string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(purpose + "\x00" + input))
	return mac.Sum(nil)
}

// CHAP holds the credentials for mutual authentication between an iSCSI initiator and a target (RFC
// 7143, 12.1.3). Each side has a user name and a password.
type CHAP struct {
	User, Password             string
	TargetUser, TargetPassword string
}

// AttachmentCHAP derives the CHAP credentials from an attachment's secret, so every node computes
// the same credentials.
func AttachmentCHAP(id RuleID, secret string) CHAP {
	return CHAP{
		User: string(id), Password: chapPassword(secret, "chap"),
		TargetUser: "target-" + string(id), TargetPassword: chapPassword(secret, "chap-target"),
	}
}

// chapPassword derives a password of 16 letters and digits (95 bits). The Windows initiator accepts
// only 12 to 16 characters.
func chapPassword(secret, purpose string) string {
	const length = 16
	text := new(big.Int).SetBytes(deriveKey([]byte(secret), purpose, "")).Text(62)
	return text[max(0, len(text)-length):]
}

// MaxInitiatorLength is the maximum length of an iSCSI name in bytes (RFC 7143, 4.2.7.1).
const MaxInitiatorLength = 223

// CheckInitiator returns ErrInvalid if name is not a valid iSCSI initiator name.
func CheckInitiator(name string) error {
	hasKnownPrefix := false
	for _, format := range []string{"iqn.", "eui.", "naa."} {
		hasKnownPrefix = hasKnownPrefix || strings.HasPrefix(name, format) && len(name) > len(format)
	}
	hasInvalidChar := strings.ContainsFunc(name, func(r rune) bool {
		return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("-.:_", r)
	})
	if !hasKnownPrefix || hasInvalidChar || len(name) > MaxInitiatorLength {
		return fmt.Errorf("initiator %.60q: want the name of an iSCSI initiator, such as iqn.1993-08.org.debian:01:f3a2: %w", name, ErrInvalid)
	}
	return nil
}
