package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newKeyFor returns a new key if the type is encrypted, and otherwise nil.
func (s *Server) newKeyFor(ctx context.Context, t *cairn.ShareType) (*cairn.VolumeKey, error) {
	if !t.IsEncrypted() {
		return nil, nil
	}
	if s.cfg.NewVolumeKey == nil {
		return nil, fmt.Errorf("type %s: is encrypted, and this server has no keys: %w", t.Name, cairn.ErrNotSupported)
	}
	key, err := s.cfg.NewVolumeKey(ctx)
	if err != nil {
		return nil, fmt.Errorf("type %s: create a key: %w", t.Name, err)
	}
	return &key, nil
}

// checkKeepsEncryption rejects a restore that would store the data of an encrypted share in the clear,
// unless the request allows that.
func checkKeepsEncryption(req *pb.RestoreBackupRequest, from *pb.Backup, to *cairn.ShareType) error {
	if !from.GetEncrypted() || to.IsEncrypted() || req.GetAllowUnencrypted() {
		return nil
	}
	return cairn.CauseDropsEncryption.Wrap(fmt.Errorf("backup %s: is of encrypted data, and type %s is not encrypted: %w", from.GetId(), to.Name, cairn.ErrPrecondition))
}
