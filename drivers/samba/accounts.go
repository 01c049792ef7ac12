package samba

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf16"

	//lint:ignore SA1019 NTLM knows a password by this ([MS-NLMP] 3.3.2); passwords of logins have 160 random bits
	"golang.org/x/crypto/md4"
)

// Users are numbered by a hash of their name, so that files have the same owner on every node. Samba makes identifiers of 2n+1000 from that,
// in 32 bits (algorithmic rid base in smb.conf), and numbers from 2^29 on are no machine's own users.
const (
	firstID = 1 << 29
	ids     = 1 << 29
	group   = firstID // of everybody
)

func idOf(name string) uint32 {
	sum := sha256.Sum256([]byte(name))
	return firstID + 1 + binary.BigEndian.Uint32(sum[:])%(ids-1)
}

// domainSID is what security identifiers of the cluster's users begin with: access lists in files are the same on every node.
func domainSID(cluster string) string {
	sum := domainHash(cluster)
	return fmt.Sprintf("S-1-5-21-%d-%d-%d", binary.BigEndian.Uint32(sum[:]), binary.BigEndian.Uint32(sum[4:]), binary.BigEndian.Uint32(sum[8:]))
}

// accountFiles are the users as Samba looks for them: as those of the machine, where it finds only these, and with their passwords (smbpasswd(5)).
func accountFiles(accounts map[string]string) (passwd, groups, secrets []byte) {
	var users, hashes bytes.Buffer
	fmt.Fprintf(&users, "root:x:0:0::/:/bin/false\n%s:x:65534:%d::/:/bin/false\n", guest, group)
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		fmt.Fprintf(&users, "%s:x:%d:%d::/:/bin/false\n", name, idOf(name), group)
		fmt.Fprintf(&hashes, "%s:%d:%s:%X:[U          ]:LCT-00000001:\n", name, idOf(name), strings.Repeat("X", 32), ntHash(accounts[name]))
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
