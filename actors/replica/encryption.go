package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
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

// ReadKeyRecord returns what a pool records about the encryption of a replica that is not open.
func ReadKeyRecord(ctx context.Context, pool drivers.Pool, object drivers.Object) (record volume.KeyRecord, err error) {
	if object.Format == cairn.FormatBlock {
		record, err = volume.ReadKeyRecord(ctx, pool, object.ID)
	}
	record.Key = cmp.Or(record.Key, ParseLabel(object.Label).Key)
	return record, err
}

// hasKey reports whether the share's row has the key that a pool records, if any.
func hasKey(share *cairn.Share, recorded cairn.VolumeKeyID) bool {
	return recorded == "" || recorded == share.Key
}

// observeKey sets the key that the pool records. It reads the metadata of a closed replica only if the
// state may not know of an encryption in place, and the replica has yet to prove that it has none.
func (s *subject) observeKey(ctx context.Context, pool drivers.Pool, have *observation) error {
	row := s.want.Replica
	have.Key = ParseLabel(have.Object.Label).Key
	if v := s.findMirrorVolume(s.id); v != nil {
		have.Key = cmp.Or(v.KeyRecord().Key, have.Key)
		return nil
	}
	isProven := row.Settled() && row.Have.Fault.Healthy()
	if s.want.Share.IsEncrypted() || row.Want.Presence != cairn.Present || isProven || !fsm.WasRecovered(row) && row.Want.Adopt != string(s.id) {
		return nil
	}
	record, err := ReadKeyRecord(ctx, pool, *have.Object)
	have.Key = record.Key
	return err
}

// checkRecordedKey returns an error if the replica is encrypted otherwise than the state specifies.
// Its clients would read noise, and might format it.
func (s *subject) checkRecordedKey() error {
	if s.want.Replica.Want.Presence != cairn.Present {
		return nil
	}
	err := checkHasKey(s.want.Share, s.have.Key)
	if now := s.cfg.Viewer.View().Share(s.want.Share.ID); err != nil && now != nil && hasKey(now, s.have.Key) {
		return fmt.Errorf("its encryption has just started: %w", cairn.ErrStale)
	}
	return err
}

func checkHasKey(share *cairn.Share, recorded cairn.VolumeKeyID) error {
	if hasKey(share, recorded) {
		return nil
	}
	return fmt.Errorf("%w: its pool records key %s, which the cluster's state does not have for it", errKey, recorded)
}

// recordKey stores the stage of an encryption in place in the replica.
func (v *mirrorVolume) recordKey(ctx context.Context, view *fsm.View, id cairn.ShareID) error {
	e := view.EncryptionOf(id)
	if e.Stage != cairn.EncryptionRunning && e.Stage != cairn.EncryptionComplete {
		return nil
	}
	record := volume.KeyRecord{Key: view.Share(id).Key, Base: e.Base, IsComplete: e.Stage == cairn.EncryptionComplete}
	if record.IsComplete && !v.KeyRecord().IsComplete {
		v.EraseLog(ctx)
	}
	return v.SetKeyRecord(record)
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

// openedKey is a key that an open replica has used.
type openedKey struct {
	id     cairn.VolumeKeyID
	cipher *crypt.Cipher
}

// cipherOf is openCipher, but opens a key only once for an open replica.
func (a *Actor) cipherOf(ctx context.Context, v *mirrorVolume, id cairn.VolumeKeyID) (*crypt.Cipher, error) {
	if key := v.key.Load(); key != nil && key.id == id {
		return key.cipher, nil
	}
	cipher, err := a.openCipher(ctx, id)
	if err == nil {
		v.key.Store(&openedKey{id, cipher})
	}
	return cipher, err
}

// loadKey opens the key of an encrypted replica. A mirror does that too, so that a missing key is
// reported before a failover needs it.
func (m *syncStrategy) loadKey(ctx context.Context, v *mirrorVolume) {
	_, v.keyErr = m.cipherOf(ctx, v, m.want.Share.Key)
}

// readEncryption returns the layer that a primary needs. The view must include the start of its term.
func (a *Actor) readEncryption(ctx context.Context, v *mirrorVolume, view *fsm.View, id cairn.ReplicaID) (e volume.Encryption, err error) {
	row := view.Replica(id)
	if row == nil {
		return e, errNotPrimary
	}
	share, record := view.Share(row.Share), v.KeyRecord()
	if err := checkHasKey(share, record.Key); err != nil {
		return e, err
	}
	if record.Key == "" { // It must precede the first encrypted write.
		if err := v.recordKey(ctx, view, share.ID); err != nil {
			return e, err
		}
	}
	// A restored state may be older than the end of the encryption, and its base gone.
	if state := view.EncryptionOf(share.ID); state.Stage == cairn.EncryptionRunning && !record.IsComplete {
		e.Base = state.Base
	}
	cipher, err := a.cipherOf(ctx, v, share.Key)
	e.Cipher, e.SnapshotCipher = cipher, func(_ context.Context, id cairn.SnapshotID) (*crypt.Cipher, error) {
		view := a.cfg.Viewer.View()
		switch snap := view.Snapshot(id); {
		case snap != nil && snap.IsPartlyEncrypted, snap == nil && view.EncryptionOf(share.ID).IsPending():
			return nil, fmt.Errorf("snapshot %s: may be only partly encrypted: %w", id, cairn.ErrPrecondition)
		case snap != nil && snap.Key == "":
			return nil, nil
		}
		return cipher, nil
	}
	return e, err
}

// checkKey returns why the replica could not decrypt its data as the primary. It accepts a nil volume.
func (v *mirrorVolume) checkKey() error {
	if v == nil {
		return nil
	}
	return v.keyErr
}
