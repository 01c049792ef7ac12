package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/crypt"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Only a primary and the target of a conversion see plaintext. Mirrors, standbys, scrubs, clones and
// comparisons handle what the pools store, so they work without the key.

// errKey marks the failures of a key. Their causes are not wrapped, because a sentinel such as
// cairn.ErrNotFound would describe the replica.
var errKey = errors.New("the data cannot be decrypted")

// keyTimeout limits the wait for other nodes, from which this one may have to fetch a wrapping key.
const keyTimeout = 5 * time.Second

// RecordedKey returns the key that a pool records for a replica's data, or "".
func RecordedKey(object drivers.Object) cairn.VolumeKeyID { return ParseLabel(object.Label).Key }

// hasKeyOf reports whether the share's row has the key that a pool records for an object, if any.
func hasKeyOf(share *cairn.Share, object drivers.Object) bool {
	recorded := RecordedKey(object)
	return recorded == "" || recorded == share.Key
}

// checkRecordedKey returns an error if the replica is encrypted otherwise than the state specifies.
// Its clients would read noise, and might format it.
func (s *subject) checkRecordedKey() error {
	if s.want.Replica.Want.Presence != cairn.Present || s.have.Object == nil || hasKeyOf(s.want.Share, *s.have.Object) {
		return nil
	}
	return fmt.Errorf("%w: its pool records key %s, which the cluster's state does not have for it", errKey, RecordedKey(*s.have.Object))
}

// openCipher returns the cipher of a key, or nil for "".
func (a *Actor) openCipher(ctx context.Context, id cairn.VolumeKeyID) (*crypt.Cipher, error) {
	if id == "" {
		return nil, nil
	}
	row := a.cfg.Viewer.View().VolumeKey(id)
	if row == nil || a.cfg.OpenKey == nil {
		return nil, fmt.Errorf("%w: this node does not have key %s", errKey, id)
	}
	ctx, cancel := context.WithTimeout(ctx, keyTimeout*time.Duration(a.cfg.Patience))
	defer cancel()
	secret, err := a.cfg.OpenKey(ctx, *row)
	if err != nil {
		return nil, fmt.Errorf("%w: %s", errKey, err.Error())
	}
	defer clear(secret)
	return crypt.NewCipher(secret)
}

// loadKey opens the key of an encrypted replica once. A mirror does that too, so that a missing key
// is reported before a failover needs it.
func (m *syncStrategy) loadKey(ctx context.Context, v *mirrorVolume) {
	if v.encryption.Load() != nil {
		return
	}
	cipher, err := m.openCipher(ctx, m.want.Share.Key)
	if v.keyErr = err; err != nil {
		return
	}
	viewer := m.cfg.Viewer
	v.encryption.Store(&volume.Encryption{Cipher: cipher, IsPlain: func(id cairn.SnapshotID) bool {
		snap := viewer.View().Snapshot(id)
		return snap != nil && snap.Key == ""
	}})
}

// checkKey returns why the replica could not decrypt its data as the primary. It accepts a nil volume.
func (v *mirrorVolume) checkKey() error {
	if v == nil {
		return nil
	}
	return v.keyErr
}
