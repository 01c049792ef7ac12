package samba

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
	"unicode/utf16"

	//nolint:staticcheck // NTLM knows a password by this ([MS-NLMP] 3.3.2); passwords of logins have 160 random bits
	"golang.org/x/crypto/md4"

	"github.com/cairn-storage/cairn"
)

// group is the group of all users.
const group = cairn.LoginGID

func (a Account) uid() uint32 {
	if a.UID != 0 {
		return a.UID
	}
	return cairn.LoginUID(a.Name)
}

// unambiguous splits accounts with different names into those that Samba can tell apart, and the
// names of the others. It ignores the case of names, and checks access by user ID.
func unambiguous(accounts []Account) (distinct []Account, ambiguous []string) {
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

// domainSID is what security identifiers of the cluster's users begin with: access lists in files are the same on every node.
func domainSID(cluster string) string {
	sum := domainHash(cluster)
	return fmt.Sprintf("S-1-5-21-%d-%d-%d", binary.BigEndian.Uint32(sum[:]), binary.BigEndian.Uint32(sum[4:]), binary.BigEndian.Uint32(sum[8:]))
}

// accountFiles are the users as Samba looks for them: as those of the machine, where it finds only these, and with their passwords (smbpasswd(5)).
func accountFiles(accounts []Account) (passwd, groups, secrets []byte) {
	var users, hashes bytes.Buffer
	fmt.Fprintf(&users, "root:x:0:0::/:/bin/false\n%s:x:65534:%d::/:/bin/false\n", guest, group)
	for _, a := range accounts {
		fmt.Fprintf(&users, "%s:x:%d:%d::/:/bin/false\n", a.Name, a.uid(), group)
		fmt.Fprintf(&hashes, "%s:%d:%s:%X:[U          ]:LCT-00000001:\n", a.Name, a.uid(), strings.Repeat("X", 32), ntHash(a.Password))
	}
	return users.Bytes(), fmt.Appendf(nil, "root:x:0:\ncairn:x:%d:\n", group), hashes.Bytes()
}

// guest is who clients of ip rules are.
const guest = "nobody"

func ntHash(password string) []byte {
	h := md4.New()
	for _, unit := range utf16.Encode([]rune(password)) {
		h.Write([]byte{byte(unit), byte(unit >> 8)})
	}
	return h.Sum(nil)
}
