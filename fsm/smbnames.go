package fsm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// SMBNameOwner returns the other share that SMB clients reach under the name of s, or nil. SMB
// ignores case, so a name belongs to the share of the project that has had it longest, on any node.
func (v *View) SMBNameOwner(s *cairn.Share) *cairn.Share {
	if s.Protocol != cairn.ProtocolSMB {
		return nil
	}
	owner := slices.MinFunc(append(v.smbCaseVariants(s, ""), s), func(a, b *cairn.Share) int {
		return cmp.Or(cmp.Compare(max(a.CreatedAt, a.NamedAt), max(b.CreatedAt, b.NamedAt)), cmp.Compare(a.ID, b.ID))
	})
	if owner.ID == s.ID {
		return nil
	}
	return owner
}

// smbCaseVariants returns the other SMB shares of the project that have the name of s except for
// case, and start with prefix. It follows only prefixes that exist, so it reads few rows.
func (v *View) smbCaseVariants(s *cairn.Share, prefix string) (found []*cairn.Share) {
	if len(prefix) == len(s.Name) {
		if other := v.ShareByName(s.Project, s.Format, prefix); other != nil && other.ID != s.ID && other.Protocol == cairn.ProtocolSMB {
			return []*cairn.Share{other}
		}
		return nil
	}
	letter := s.Name[len(prefix):][:1]
	for _, next := range slices.Compact([]string{prefix + strings.ToLower(letter), prefix + strings.ToUpper(letter)}) {
		if first := firstRow(v.SharesStartingAt(s.Project, s.Project, next)); first != nil && strings.HasPrefix(first.Name, next) {
			found = append(found, v.smbCaseVariants(s, next)...)
		}
	}
	return found
}

// recordNaming records that the share gets its name now, so that it cannot take the name from an
// SMB share that was created later.
func (tx *Tx) recordNaming(row *cairn.Share) {
	if row.Protocol == cairn.ProtocolSMB && tx.hasVersion(smbNamesVersion) {
		row.NamedAt = tx.meta.At
	}
}
