package samba

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/seal"
)

// loginGID is the group ID of all SMB users.
const loginGID = cairn.LoginGID

func (a Account) uid() uint32 {
	if a.UID != 0 {
		return a.UID
	}
	return cairn.LoginUID(a.Name)
}

// partitionAccounts returns the accounts that Samba can tell apart, and the names of those that it
// cannot. Samba ignores the case of names, and checks access by user ID.
func partitionAccounts(accounts []Account) (distinct []Account, ambiguous []string) {
	names, ids := make(map[string]int), make(map[uint32]int)
	for _, account := range accounts {
		names[strings.ToLower(account.Name)]++
		ids[account.uid()]++
	}
	for _, account := range accounts {
		if names[strings.ToLower(account.Name)] > 1 || ids[account.uid()] > 1 {
			ambiguous = append(ambiguous, account.Name)
		} else {
			distinct = append(distinct, account)
		}
	}
	return distinct, ambiguous
}

// domainSID returns the prefix of the security identifiers (SIDs) of the cluster's users. It
// depends only on the cluster ID, so file ACLs mean the same on every node.
func domainSID(cluster string) string {
	sum := domainHash(cluster)
	return fmt.Sprintf("S-1-5-21-%d-%d-%d", binary.BigEndian.Uint32(sum[:]), binary.BigEndian.Uint32(sum[4:]), binary.BigEndian.Uint32(sum[8:]))
}

// renderAccountFiles returns the passwd and group files that replace the machine's user database
// for Samba, and the smbpasswd(5) file with the password hashes.
func renderAccountFiles(accounts []Account) (passwd, groups, secrets []byte) {
	var users, hashes bytes.Buffer
	fmt.Fprintf(&users, "root:x:0:0::/:/bin/false\n%s:x:65534:%d::/:/bin/false\n", guestUser, loginGID)
	members := make(map[string][]string)
	for _, a := range accounts {
		for group := range strings.FieldsSeq(a.groups) {
			members[group] = append(members[group], a.Name)
		}
		fmt.Fprintf(&users, "%s:x:%d:%d::/:/bin/false\n", a.Name, a.uid(), loginGID)
		fmt.Fprintf(&hashes, "%s:%d:%s:%X:[U          ]:LCT-00000001:\n", a.Name, a.uid(), strings.Repeat("X", 32), a.ntHash())
	}
	groups = fmt.Appendf(nil, "root:x:0:\ncairn:x:%d:\n", loginGID)
	for _, group := range slices.Sorted(maps.Keys(members)) {
		groups = fmt.Appendf(groups, "%s:x:%d:%s\n", group, cairn.UserGroupGID(group), strings.Join(members[group], ","))
	}
	return users.Bytes(), groups, hashes.Bytes()
}

// guestUser is the account for clients that ip rules admit.
const guestUser = "nobody"

func (a Account) ntHash() [16]byte {
	if a.Password == "" && a.NTHash != [16]byte{} {
		return a.NTHash
	}
	return seal.NTHash(a.Password)
}
