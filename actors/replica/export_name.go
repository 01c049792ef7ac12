package replica

import (
	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// isExportedByName reports whether the share's exporter offers it under a readable name. WebDAV
// resolves names in the gateway instead.
func isExportedByName(s *cairn.Share) bool {
	return s.Protocol == cairn.ProtocolSMB || s.Protocol == cairn.ProtocolNFS
}

// exportName returns the readable name of the share's export, or "" if it has none.
func exportName(v *fsm.View, s *cairn.Share) string {
	if !isExportedByName(s) || v.SMBNameOwner(s) != nil {
		return ""
	}
	// A file server has the shares of only one project.
	if v.FileServerIn(s.Network) != nil && drivers.IsExportName(s.Name) {
		return s.Name
	}
	return drivers.ExportName(s.Project, s.Name)
}

// namedReplica returns the active replica of a share that is exported by name, or nil.
func namedReplica(v *fsm.View, id cairn.ShareID) *cairn.Replica {
	if s := v.Share(id); s != nil && isExportedByName(s) {
		return v.Replica(s.Active)
	}
	return nil
}
