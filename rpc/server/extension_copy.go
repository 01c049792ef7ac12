package server

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// planExtensionByCopy completes an extension that copies the share's files into a new volume.
func (s *Server) planExtensionByCopy(v *fsm.View, share *cairn.Share, c *fsm.SetSize) (err error) {
	if v.CommandVersion() < fsm.ExtensionByCopyVersion {
		return fmt.Errorf("%s: can be extended by a copy when every node is upgraded: %w", share.Ref(), cairn.ErrUpgrade)
	}
	if err := v.CheckCanExtendByCopy(share); err != nil {
		return err
	}
	extended := *share
	extended.Size, c.CopyTo.ID = c.Size, cairn.ReplicaID(newID())
	c.CopyTo.Pool, err = choosePoolForConversion(v, &extended, v.EffectiveType(share, v.Type(share.Type)), "", s.placementCandidates(v))
	return err
}

// describeExtensionByCopy returns what the users of a share must expect from that copy.
func describeExtensionByCopy(v *fsm.View, share *cairn.Share) string {
	text := "it is served while its files are copied, but takes no snapshots or backups, and is not served during a last pass; its clients must then mount it again at the same address"
	if v.DesiredReplicas(share) > 1 {
		text += "; from then on it has a single copy, and cannot fail over, until new mirrors are in sync"
	}
	if n := len(v.SnapshotsDeletedByCopy(share)); n > 0 {
		text += fmt.Sprintf("; all its snapshots (%d) are deleted when the copy is complete", n)
	}
	return text
}
