package replica

import (
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// isExportedByName reports whether the share's exporter offers it under a readable name. WebDAV
// resolves names in the gateway instead.
func isExportedByName(s *cairn.Share) bool {
	return s.Protocol == cairn.ProtocolSMB || s.Protocol == cairn.ProtocolNFS
}

// exportName returns the readable name of the share's export, or "" if it has none. SMB shares
// whose names differ only in case get none, wherever they are: a client could reach the wrong one.
func exportName(v *fsm.View, s *cairn.Share) string {
	if !isExportedByName(s) {
		return ""
	}
	name := drivers.ExportName(s.Project, s.Name)
	if name == "" || s.Protocol == cairn.ProtocolSMB && hasCaseVariant(v, s, "") {
		return ""
	}
	return name
}

// hasCaseVariant reports whether another SMB share of the project has the same name except for
// case, and starts with prefix. It follows only prefixes that exist, so it reads few rows.
func hasCaseVariant(v *fsm.View, s *cairn.Share, prefix string) bool {
	if len(prefix) == len(s.Name) {
		other := v.ShareByName(s.Project, s.Format, prefix)
		return other != nil && other.ID != s.ID && other.Protocol == cairn.ProtocolSMB
	}
	letter := s.Name[len(prefix):][:1]
	variants := slices.Compact([]string{prefix + strings.ToLower(letter), prefix + strings.ToUpper(letter)})
	return slices.ContainsFunc(variants, func(next string) bool {
		for first := range v.SharesStartingAt(s.Project, s.Project, next) {
			return strings.HasPrefix(first.Name, next) && hasCaseVariant(v, s, next)
		}
		return false
	})
}

// namedReplica returns the active replica of a share that is exported by name, or nil.
func namedReplica(v *fsm.View, id cairn.ShareID) *cairn.Replica {
	if s := v.Share(id); s != nil && isExportedByName(s) {
		return v.Replica(s.Active)
	}
	return nil
}
