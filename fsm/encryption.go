package fsm

import (
	"github.com/cairn-storage/cairn"
)

// A share has a key if and only if its type is encrypted. Its clones have the same key, and its
// snapshots have that key or none. Only the completed deletion of the last such share removes the
// key's row. A share whose rows are dropped otherwise may have left data, which needs the key.

func keyIndexKeyIfEncrypted(s *cairn.Share) string {
	if s.Key == "" {
		return ""
	}
	return ownerKey(s.Key)
}

func (tx *Tx) checkEncryptionSpec(t *cairn.ShareType) error {
	switch {
	case !t.IsEncrypted():
	case !tx.hasVersion(VolumeKeysVersion):
		return wrapf(cairn.ErrNotSupported, "type %s: extra spec %s: can be used when every node is upgraded", t.Name, cairn.SpecEncrypted)
	case t.Replication != cairn.ReplicationSync:
		return wrapf(cairn.ErrInvalid, "type %s: extra spec %s: needs replication_type=%s; for one replica, add %s=1 and %s=1",
			t.Name, cairn.SpecEncrypted, cairn.ReplicationSync, cairn.SpecMinCopies, cairn.SpecDefaultReplicas)
	}
	return nil
}

// checkSameEncryption rejects a type that would promise other than what the share's pools store.
func checkSameEncryption(s *cairn.Share, t *cairn.ShareType) error {
	switch {
	case s.IsEncrypted() == t.IsEncrypted():
		return nil
	case s.IsEncrypted():
		return wrapf(cairn.ErrPrecondition, "%s: is encrypted, and type %s is not; to decrypt it, restore a backup with that type", s.Ref(), t.Name)
	}
	return wrapf(cairn.ErrPrecondition, "%s: is not encrypted, and type %s is; only a retype from a synchronous type, such as %s, can encrypt it", s.Ref(), t.Name, localTypeOf(s))
}

func localTypeOf(s *cairn.Share) string {
	if s.IsVolume() {
		return cairn.LocalType
	}
	return cairn.LocalShareType
}

// CheckInheritedEncryption rejects a type that does not match the encryption of the data that a new
// share starts with: that of its source, or of the orphan. It returns the key of that data, or "".
func (v *View) CheckInheritedEncryption(s *cairn.Share, t *cairn.ShareType, orphan Found) (cairn.VolumeKeyID, error) {
	key, source := orphan.Key, "the orphan"
	if origin := v.Share(s.CopyOf); origin != nil {
		key, source = origin.Key, origin.Ref().String()
	} else if snap := v.Snapshot(s.Source); snap != nil && snap.IsPartlyEncrypted {
		return "", wrapf(cairn.ErrPrecondition, "%s: may be only partly encrypted, so it cannot be read", snap.Ref())
	} else if snap != nil {
		key, source = snap.Key, snap.Ref().String()
	} else if orphan.Epoch == 0 {
		return "", nil
	}
	switch name := (cairn.Ref{Kind: kindOfFormat(t.Format), Name: s.Name}); {
	case key != "" && v.VolumeKey(key) == nil:
		return "", wrapf(cairn.ErrPrecondition, "%s: %s is encrypted with key %s, which this cluster lacks; only a saved state from after its creation has that key", name, source, key)
	case key != "" && !t.IsEncrypted():
		return "", wrapf(cairn.ErrPrecondition, "%s: %s is encrypted, and type %s is not; use a type with %s=true", name, source, t.Name, cairn.SpecEncrypted)
	case key == "" && t.IsEncrypted():
		return "", wrapf(cairn.ErrPrecondition, "%s: %s is not encrypted, and type %s is; use a type without encryption, and encrypt it afterwards", name, source, t.Name)
	}
	return key, nil
}

func kindOfFormat(format cairn.Format) cairn.Kind {
	if format == cairn.FormatBlock {
		return cairn.KindVolume
	}
	return cairn.KindShare
}

// setKey gives a new share the key of the data that it starts with, or else the command's.
func (c *CreateShare) setKey(tx *Tx, row *cairn.Share) (err error) {
	t := tx.Type(row.Type)
	if row.Key, err = tx.CheckInheritedEncryption(row, t, c.Found); err != nil || !t.IsEncrypted() {
		return err
	}
	if row.IsCachedImage || row.IsFromCachedImage {
		return wrapf(cairn.ErrNotSupported, "%s: is encrypted, so it cannot share its data and key with the image cache", row.Ref())
	}
	if row.Key != "" || c.Adopt != "" { // createMirrorSet rejects a foreign object.
		return checkSectorMultiple(row, row.Size)
	}
	return tx.giveNewKey(row, c.Key)
}

// giveNewKey stores a key that the leader has generated, and sets it in a row that the caller stores.
func (tx *Tx) giveNewKey(row *cairn.Share, key *cairn.VolumeKey) error {
	if key == nil {
		return wrapf(cairn.ErrStale, "%s: its type became encrypted during the request; try again", row.Ref())
	}
	row.Key = key.ID
	if err := checkSectorMultiple(row, row.Size); err != nil {
		return err
	}
	return tx.addVolumeKey(*key)
}

// dropKeyIfUnused removes the row of a key whose data has been deleted, unless a share still has it.
func (tx *Tx) dropKeyIfUnused(id cairn.VolumeKeyID) {
	if id != "" && firstRow(scanIndex(tx.shares, sharesByKey, ownerKey(id))) == nil {
		removeRow(tx, tx.volumeKeys, string(id))
	}
}

// KeyOf returns the key of a replica's data, or "". The target of a conversion has its key before
// its share does.
func (v *View) KeyOf(r *cairn.Replica) cairn.VolumeKeyID {
	if task := v.ConversionInto(r); task != nil && !isExtensionByCopy(task) {
		return paramsOfConversion(task).Key
	}
	return v.Share(r.Share).Key
}
