package node

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/nfs"
)

// checkOverride returns an error if the node's file replaces a setting of the cluster with a less
// secure section. row may be nil. The advice is part of the error, so that nodes of earlier
// releases show it too.
func (c Config) checkOverride(row *cairn.Setting) error {
	if row == nil || !c.hasSection(row.Section) {
		return nil
	}
	squashes := []nfs.Squash{nfs.SquashRoot, nfs.SquashAll} // by strictness; no squashing has the index -1
	var dropped string
	switch protocol, squash := cairn.Protocol(row.Section), row.Values["squash"]; {
	case protocol == cairn.ProtocolSMB && row.Values["encrypt"] == "true" && !c.SMB.Encrypt:
		dropped = "encrypt = true"
	case protocol == cairn.ProtocolNFS && slices.Index(squashes, nfs.Squash(c.NFS.Squash)) < slices.Index(squashes, nfs.Squash(squash)):
		dropped = fmt.Sprintf("squash = %q", squash)
	case c.blockSection(protocol) != nil:
		dropped = c.blockSection(protocol).droppedValue(row)
	case row.Ref().Kind == cairn.KindRepository && !row.IsOpenToMembers() && c.Backups[row.Ref().Name].Members:
		dropped = "members = false"
	}
	if dropped == "" {
		return nil
	}
	return fmt.Errorf("%s: the section [%s] of the node's file drops the cluster's %s; set that in the section, and restart the node", row.Ref(), row.Section, dropped)
}
