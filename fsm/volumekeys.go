package fsm

import (
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// VolumeKeysVersion is the command version from which the state has keys of volumes.
const VolumeKeysVersion = 11

const volumeKeysByWrapping = 0

// SetWrappingKey names the key that wraps all volume keys from now on. The proposer has stored it on
// the nodes first.
type SetWrappingKey struct{ Previous, Next string }

// RewrapVolumeKeys replaces volume keys with the same keys under the current wrapping key.
type RewrapVolumeKeys struct{ Keys []cairn.VolumeKey }

func (*SetWrappingKey) opCode() Op                { return OpSetWrappingKey }
func (*SetWrappingKey) idempotencyTarget() string { return "cluster" }

func (*RewrapVolumeKeys) opCode() Op                { return OpRewrapVolumeKeys }
func (*RewrapVolumeKeys) idempotencyTarget() string { return "cluster" }

func newVolumeKeyTable() table[cairn.VolumeKey] {
	return newTable(TableVolumeKeys, func(k *cairn.VolumeKey) string { return string(k.ID) },
		indexedBy(func(k *cairn.VolumeKey) string { return ownerKey(k.WrappedBy) }))
}

// VolumeKey returns the key with the ID, or nil.
func (v *View) VolumeKey(id cairn.VolumeKeyID) *cairn.VolumeKey {
	return getRow(v.volumeKeys, string(id))
}

// HasVolumeKeys reports whether anything in the cluster is encrypted.
func (v *View) HasVolumeKeys() bool { return firstRow(scanRows(v.volumeKeys, "")) != nil }

// HasUnsavedKeys reports whether a volume was encrypted after the state was last saved in a repository.
func (v *View) HasUnsavedKeys() bool {
	return v.HasVolumeKeys() && v.Cluster().KeyAddedAt >= v.StateBackups().SavedAt
}

// VolumeKeysWrappedBy yields the volume keys that need a wrapping key.
func (v *View) VolumeKeysWrappedBy(id string) iter.Seq[*cairn.VolumeKey] {
	return scanIndex(v.volumeKeys, volumeKeysByWrapping, ownerKey(id))
}

// WrappingKey returns the ID of the current wrapping key, or "" if the cluster has never needed one.
func (v *View) WrappingKey() string {
	if c := v.Cluster(); c != nil {
		return c.WrappingKey
	}
	return ""
}

// UsedWrappingKeys returns the IDs of the keys that wrap a volume key. A rotation that has not
// finished leaves more than one.
func (v *View) UsedWrappingKeys() (ids []string) {
	for from := ""; ; {
		row := firstRow(scanFrom(v.volumeKeys, volumeKeysByWrapping, "", from))
		if row == nil {
			return ids
		}
		ids, from = append(ids, row.WrappedBy), row.WrappedBy+"\x01"
	}
}

// addVolumeKey stores a new key. It accepts only the current wrapping key, so a node may destroy an
// older one as soon as no row uses it.
func (tx *Tx) addVolumeKey(key cairn.VolumeKey) error {
	if key.ID == "" || len(key.Wrapped) == 0 {
		return wrapf(cairn.ErrInvalid, "volume key: is empty")
	}
	if tx.VolumeKey(key.ID) != nil {
		return wrapf(cairn.ErrExists, "volume key %s", key.ID)
	}
	if err := tx.checkWrappedByCurrent(key); err != nil {
		return err
	}
	putRow(tx, tx.volumeKeys, &key)
	_, err := tx.updateCluster(func(row *cairn.Cluster) { row.KeyAddedAt = tx.meta.At })
	return err
}

func (tx *Tx) checkWrappedByCurrent(key cairn.VolumeKey) error {
	if key.WrappedBy == "" || key.WrappedBy != tx.WrappingKey() {
		return wrapf(cairn.ErrUnavailable, "volume key %s: the wrapping key has just been rotated; try again", key.ID)
	}
	return nil
}

func (c *SetWrappingKey) apply(tx *Tx) (string, error) {
	switch {
	case c.Next == "" || c.Next == c.Previous || slices.Contains(tx.UsedWrappingKeys(), c.Next):
		return "", wrapf(cairn.ErrInvalid, "wrapping key: is not new")
	case c.Previous != tx.WrappingKey():
		return "", wrapf(cairn.ErrUnavailable, "wrapping key: has just been rotated; try again")
	}
	return tx.updateCluster(func(row *cairn.Cluster) {
		row.WrappingKey, row.WrappingKeyPredatesLock = c.Next, false
		if c.Previous != "" {
			tx.emitEvent("cluster.key", "", clusterRef(row), row.Name)
		}
	})
}

func (c *RewrapVolumeKeys) apply(tx *Tx) (string, error) {
	for _, key := range c.Keys {
		if err := tx.checkWrappedByCurrent(key); err != nil {
			return "", err
		}
		// A key that was deleted meanwhile must not return.
		if old := tx.VolumeKey(key.ID); old != nil && old.WrappedBy != key.WrappedBy {
			putRow(tx, tx.volumeKeys, &key)
		}
	}
	return "", nil
}

// CheckNodesCanRotateKey returns an error if a storage node is down. It could have the only copy of
// a volume, and would lack the new key if the others were lost before it returns.
func (v *View) CheckNodesCanRotateKey() error {
	for node := range v.StorageNodes() {
		if node.State == cairn.NodeDown && !node.Lost {
			return cairn.CauseNodeAbsent.Wrap(wrapf(cairn.ErrPrecondition, "wrapping key: every storage node has to take part, but node %s is down; start it, or remove it", node.Name), node.Name)
		}
	}
	return nil
}
