package cluster

import (
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
)

// OpenVolumeKey decrypts a key of the saved state.
func (b *Backup) OpenVolumeKey(id cairn.VolumeKeyID) ([]byte, error) {
	return openStoredKey(b.View(), b.Keyring, id)
}

// OpenVolumeKey decrypts a key of the stopped node's state.
func (r *Recovery) OpenVolumeKey(id cairn.VolumeKeyID) ([]byte, error) {
	return openStoredKey(r.View(), r.identity.Keyring(), id)
}

func openStoredKey(view *fsm.View, ring identity.Keyring, id cairn.VolumeKeyID) ([]byte, error) {
	row := view.VolumeKey(id)
	if row == nil {
		return nil, fmt.Errorf("volume key %s: is not in this state; use a state that was saved while its volume existed: %w", id, cairn.ErrNotFound)
	}
	return ring.Unwrap(*row)
}
