package fsm

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/cairn-storage/cairn"
)

// A share on a volume is one share with a mirror set. Its replicas are volumes in their pools, and
// the node of the primary mounts the file system on them. No request makes it a volume or creates it
// from one, because a node must not mount blocks that a tenant could write.

// ShareLayoutVersion is the command version from which a share of a type without replication can be
// on a volume.
const ShareLayoutVersion = 10

// EffectiveType returns t as it applies to the replicas of the share. On a volume, a type without
// replication acts as a synchronous one that needs a single copy. Only t itself specifies whether
// the share may have standbys. The result is nil if t is.
func (v *View) EffectiveType(s *cairn.Share, t *cairn.ShareType) *cairn.ShareType {
	if !s.IsOnVolume || t == nil || t.Format != cairn.FormatFiles || t.Replication != cairn.ReplicationNone || !v.hasVersion(ShareLayoutVersion) {
		return t
	}
	effective := *t
	effective.Replication, effective.Specs = cairn.ReplicationSync, map[string]string{}
	maps.Copy(effective.Specs, t.Specs)
	effective.Specs[cairn.SpecMinCopies], effective.Specs[cairn.SpecDefaultReplicas] = "1", "1"
	return &effective
}

// CanServe reports whether the pool can serve shares of the type over the protocol.
func CanServe(pool *cairn.Pool, t *cairn.ShareType, protocol cairn.Protocol) bool {
	if t.PutsFilesOnVolume() {
		return slices.Contains(pool.Capabilities, protocol.VolumeCapability())
	}
	return slices.Contains(pool.Protocols, protocol)
}

// ensureMirroredShareType stores the types with mirrors as soon as enough nodes can serve them.
// Manila's clients can name only stored types, because they need an ID. Every cluster passes through
// two nodes, so only a witness shows that it is meant to have pairs.
func (tx *Tx) ensureMirroredShareType() error {
	if err := tx.ensureTypeIfServed(cairn.MirroredShareType); err != nil || tx.Witness() == nil {
		return err
	}
	return tx.ensureTypeIfServed(cairn.PairShareType)
}

func (tx *Tx) ensureTypeIfServed(name string) error {
	t := tx.UnstoredType(name)
	if t == nil {
		return nil
	}
	nodes := make(map[cairn.NodeID]bool)
	for pool := range tx.Pools() {
		if CanServe(pool, t, cairn.ProtocolNFS) || CanServe(pool, t, cairn.ProtocolSMB) {
			nodes[pool.Node] = true
		}
	}
	if len(nodes) < t.DefaultReplicas() {
		return nil
	}
	return tx.ensureBuiltInType(t.Name)
}

// CheckVolumeShare returns an error if the type puts files on a volume, and a share with the
// protocol and size cannot have one.
func CheckVolumeShare(s *cairn.Share, t *cairn.ShareType) error {
	switch {
	case !t.PutsFilesOnVolume():
	case s.Protocol.VolumeCapability() == "":
		return wrapf(cairn.ErrNotSupported, "%s: type %s is served only over nfs or smb, not %s", s.Ref(), t.Name, s.Protocol)
	case s.Size < cairn.MinVolumeShareSize:
		return wrapf(cairn.ErrInvalid, "%s: %s is too small for the file system of type %s; want at least %s",
			s.Ref(), cairn.FormatSize(s.Size), t.Name, cairn.FormatSize(cairn.MinVolumeShareSize))
	}
	return nil
}

// CheckCloneLayout rejects a clone whose type stores files differently from its origin.
func CheckCloneLayout(origin *cairn.Share, t *cairn.ShareType) error {
	if origin.IsOnVolume == t.PutsFilesOnVolume() || origin.Format != t.Format {
		return nil
	}
	return wrapf(cairn.ErrNotSupported, "%s: cannot be cloned as type %s, because only one of them is replicated synchronously; clone it with its own type, or restore a backup", origin.Ref(), t.Name)
}

// setVolumeLayout decides whether a new share is on a volume. If its type allows both layouts, a
// clone has that of its origin, and any other share the one that the command specifies.
func (tx *Tx) setVolumeLayout(row *cairn.Share, isAdopted bool) error {
	origin := tx.Share(row.CopyOf)
	if snap := tx.Snapshot(row.Source); snap != nil {
		origin = tx.Share(snap.Share)
	}
	if origin != nil {
		row.IsOnVolume = origin.IsOnVolume
	}
	t := tx.EffectiveType(row, tx.Type(row.Type))
	if row.IsOnVolume = t.PutsFilesOnVolume(); row.IsOnVolume {
		if row.FormattedSize = row.Size; !isAdopted {
			row.FormattedSize = tx.FormattedSizeFor(row.Size)
		}
	}
	if origin != nil {
		if err := CheckCloneLayout(origin, t); err != nil {
			return err
		}
		row.FormattedSize = origin.FormattedSize
	}
	return cmp.Or(CheckVolumeShare(row, t), checkGrowth(row, row.Size))
}

// FormattedSizeFor returns Share.FormattedSize of a new file system.
func (v *View) FormattedSizeFor(size int64) int64 {
	if !v.hasVersion(largeGroupsVersion) {
		return size
	}
	return max(size, cairn.MinFormattedSize)
}

// checkGrowth rejects a size at which the share's file system would be slow to mount.
func checkGrowth(s *cairn.Share, size int64) error {
	if !NeedsCopyToGrow(s, size) {
		return nil
	}
	return wrapf(cairn.ErrInvalid, "%s: can have at most %s, because its file system was created with %s and would be slow to mount; create it smaller, and then extend it",
		s.Ref(), cairn.FormatSize(cairn.MaxVolumeShareGrowth*s.FormattedSize), cairn.FormatSize(s.FormattedSize))
}

// CheckSameLayout rejects a type that stores files differently from the share.
func CheckSameLayout(s *cairn.Share, t *cairn.ShareType) error {
	if s.IsOnVolume == t.PutsFilesOnVolume() || s.Format != t.Format {
		return nil
	}
	if NeedsConversion(s, t) {
		return wrapf(cairn.ErrPrecondition, "%s: gets type %s only by a conversion, which interrupts its clients", s.Ref(), t.Name)
	}
	return wrapf(cairn.ErrNotSupported, "%s: cannot get type %s, because only one of them is replicated synchronously; restore a backup as a share of that type", s.Ref(), t.Name)
}

func (f *Fit) volumeShareMismatch(p *cairn.Pool) string {
	if f.Protocol == "" || CanServe(p, f.Type, f.Protocol) {
		return ""
	}
	return fmt.Sprintf("its node cannot serve synchronous shares over %s, which needs root, xfsprogs and a section [%[1]s]; the notes of the pool say more", f.Protocol)
}

// recordRollback makes the file handles of a share on a volume stale. Its clients would otherwise
// reclaim their locks, and repeat their uncommitted writes on the older data. Unlike a counter, the
// time does not repeat after a restore of the cluster's state.
func (tx *Tx) recordRollback(id cairn.ShareID) {
	if row := *tx.Share(id); row.IsOnVolume {
		row.RolledBackAt = max(tx.meta.At, row.RolledBackAt+1)
		putRow(tx, tx.shares, &row)
	}
}

// adoptVolumeShare creates the mirror set for an orphan that only a primary can serve: that of a
// share on a volume, or an encrypted one. As after a retype, its first primary replaces the metadata,
// which belongs to the former share.
func (tx *Tx) adoptVolumeShare(s *cairn.Share, t *cairn.ShareType) error {
	switch minCopies, _ := t.MinCopies(); { // A stored type is valid.
	case s.IsEncrypted() && minCopies != 1:
		return wrapf(cairn.ErrNotSupported, "%s: the orphan is one replica; manage it with an encrypted type that has %s=1, and then retype it", s.Ref(), cairn.SpecMinCopies)
	case !s.IsEncrypted() && (!s.IsOnVolume || minCopies != 1):
		return wrapf(cairn.ErrNotSupported, "%s: the orphan has a file system on a volume; manage it with type %s, and then retype it", s.Ref(), cairn.LocalShareType)
	}
	putRow(tx, tx.mirrorSets, &cairn.MirrorSet{Share: s.ID, MinCopies: 1, TargetCopies: 1, NeedsRescan: true})
	return nil
}

// conversionConditions returns a condition while a conversion keeps the share from being served.
func (v *View) conversionConditions(s *cairn.Share) []cairn.Condition {
	if !v.IsWithdrawnForConversion(s.ID) {
		return nil
	}
	return []cairn.Condition{{
		Health: cairn.HealthUnavailable, Reason: cairn.ReasonConverting, Message: "it is not served while its last changes are copied into a volume",
	}}
}
