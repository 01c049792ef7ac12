package cairn

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// Login is the name by which a server that has logins knows a user of a project. Names contain no plus
// sign, so no two logins are equal. If two differ only in case, one gets a number after a second plus
// sign: AccessRule.Initiator has the name to use.
func Login(project ProjectID, user string) string {
	if project == DefaultProject {
		return user
	}
	return string(project) + "+" + user
}

// LoginGID is the group ID of all logins. Their user IDs lie above it, where no machine has users.
const LoginGID = 1 << 29

// LoginUID derives a user ID from a login, so that files have the same owner on every node. Samba
// computes 2n+1000 from it in 32 bits (algorithmic rid base in smb.conf), which leaves 29 bits.
func LoginUID(login string) uint32 {
	const ids = 1 << 29
	sum := sha256.Sum256([]byte(login))
	return LoginGID + 1 + binary.BigEndian.Uint32(sum[:])%(ids-1)
}

// LoginUID returns the user ID of the rule's login.
func (r *AccessRule) LoginUID() uint32 {
	if r.UID != 0 {
		return r.UID
	}
	return LoginUID(r.Initiator)
}

// CheckLogin refuses names that such a server takes for another one.
func CheckLogin(user string) error {
	if user != strings.ToLower(user) {
		return fmt.Errorf("user name %q: SMB does not tell capital letters from small ones; use small ones: %w", user, ErrInvalid)
	}
	if slices.Contains([]string{"root", "nobody", "guest"}, user) {
		return fmt.Errorf("user name %q: has a special meaning for SMB servers; use another one: %w", user, ErrInvalid)
	}
	return nil
}

// LoginPassword derives the password of a login, 160 bits, from the cluster's key and the salt of its secret. So every node can tell it to its server,
// though it is stored nowhere.
func LoginPassword(key, salt []byte) string {
	return base32.StdEncoding.EncodeToString(derive(key, "login", string(salt))[:20])
}
