package cairn

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// Login returns the account name of a project's user on servers with server-wide accounts, such as
// Samba. Project and user names cannot contain "+", so logins are unique. If two logins differ only
// in case, one gets a second "+" and a number; AccessRule.Initiator holds the login to use.
func Login(project ProjectID, user string) string {
	if project == DefaultProject {
		return user
	}
	return string(project) + "+" + user
}

// LoginGID is the Unix group ID of all logins. Their user IDs are higher, in a range that hosts do
// not assign to local users.
const LoginGID = 1 << 29

// LoginUID derives a Unix user ID from a login, so that files have the same owner on every node.
// Samba computes 2*uid+1000 in 32 bits ("algorithmic rid base" in smb.conf), which leaves 29 bits
// for the hash.
func LoginUID(login string) uint32 {
	const ids = 1 << 29
	sum := sha256.Sum256([]byte(login))
	return LoginGID + 1 + binary.BigEndian.Uint32(sum[:])%(ids-1)
}

// LoginUID returns the Unix user ID of the account that the rule grants access to.
func (r *AccessRule) LoginUID() uint32 {
	if r.UID != 0 {
		return r.UID
	}
	return LoginUID(r.Initiator)
}

// CheckLogin rejects user names that an SMB server could confuse with another account.
func CheckLogin(user string) error {
	if user != strings.ToLower(user) {
		return fmt.Errorf("user name %q: SMB user names are case-insensitive; use lowercase letters: %w", user, ErrInvalid)
	}
	if slices.Contains([]string{"root", "nobody", "guest"}, user) {
		return fmt.Errorf("user name %q: has a special meaning for SMB servers; use another one: %w", user, ErrInvalid)
	}
	return nil
}

// IsChosenLogin reports whether the secret of a login contains a password that someone has chosen.
// That password is sealed in the salt, which otherwise has 16 bytes.
func (s Secret) IsChosenLogin() bool { return len(s.Salt) > 16 }

// LoginPassword derives the 160-bit password of a login from the cluster key and the salt of the
// login's secret. Every node can therefore configure its server with the password, although the
// password is never stored.
func LoginPassword(key, salt []byte) string {
	return base32.StdEncoding.EncodeToString(deriveKey(key, "login", string(salt))[:20])
}
