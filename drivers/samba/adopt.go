package samba

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
)

// A security identifier S-1-5-21-A-B-C-RID is stored as sidPrefix, the domain A-B-C and the RID, in
// little-endian words of 32 bits ([MS-DTYP] 2.4.2.2).
const (
	sidPrefix  = "\x01\x05\x00\x00\x00\x00\x00\x05\x15\x00\x00\x00"
	domainSize = 12
	ridBase    = 1000 // A user has the RID 2*uid + ridBase.
	// firstRID is the lowest RID of a Cairn user. Active Directory stays below 2^30 by default.
	firstRID = 2*loginGID + ridBase
	guestRID = 501
	guestUID = 65534
)

// AdoptACL returns a value of security.NTACL in which the users of any Cairn cluster are replaced
// by those of the same name in this cluster. owner is the user ID of the file.
//
// A user's relative ID (RID) depends only on the name, so only the domain part of each SID changes.
// A domain counts as a Cairn cluster's if the ACL names a Cairn user in it, or the guest who owns
// the file. Other domains are unchanged. The hashes in the value remain valid, because they cover
// the file system's own permissions, not the ACL.
func AdoptACL(acl []byte, owner uint32, cluster string) []byte {
	own, adopted := clusterDomain(cluster), acl
	for rest := acl; ; {
		_, rest, _ = bytes.Cut(rest, []byte(sidPrefix))
		if len(rest) < domainSize+4 {
			return adopted
		}
		domain, rid := rest[:domainSize], binary.LittleEndian.Uint32(rest[domainSize:])
		if rid >= firstRID || rid == guestRID && owner == guestUID {
			adopted = bytes.ReplaceAll(adopted, append([]byte(sidPrefix), domain...), append([]byte(sidPrefix), own...))
		}
	}
}

// replaceUsers returns an ACL in which each user ID among the keys is replaced by its value.
func replaceUsers(acl []byte, successors map[uint32]uint32) []byte {
	acl = bytes.Clone(acl)
	for rest := acl; ; {
		_, rest, _ = bytes.Cut(rest, []byte(sidPrefix))
		if len(rest) < domainSize+4 {
			return acl
		}
		rid := binary.LittleEndian.Uint32(rest[domainSize:])
		if uid, ok := successors[(rid-ridBase)/2]; ok && rid%2 == 0 { // Groups have odd RIDs.
			binary.LittleEndian.PutUint32(rest[domainSize:], 2*uid+ridBase)
		}
	}
}

// clusterDomain returns the stored form of the domain in the SIDs of a cluster's users.
func clusterDomain(cluster string) (domain []byte) {
	sum := domainHash(cluster)
	for i := 0; i < domainSize; i += 4 {
		domain = binary.LittleEndian.AppendUint32(domain, binary.BigEndian.Uint32(sum[i:]))
	}
	return domain
}

func domainHash(cluster string) [sha256.Size]byte { return sha256.Sum256([]byte("smb\x00" + cluster)) }
