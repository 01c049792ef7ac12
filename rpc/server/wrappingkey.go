package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RotateKey replaces the key that wraps the keys of volumes.
func (s *clusterService) RotateKey(ctx context.Context, req *pb.RotateKeyRequest) (*pb.RotateKeyResponse, error) {
	if s.cfg.RotateKey == nil {
		return nil, fmt.Errorf("wrapping key: this server has no keys: %w", cairn.ErrNotSupported)
	}
	if req.GetMutation().GetDryRun() {
		v := s.cfg.State.View()
		if err := v.CheckNodesCanRotateKey(); err != nil {
			return nil, err
		}
		_, err := s.commitMutation(ctx, changeFromCommand(req.GetMutation(), &fsm.SetWrappingKey{Previous: v.WrappingKey(), Next: "new"}))
		return &pb.RotateKeyResponse{}, err
	}
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	if err := s.cfg.RotateKey(ctx, meta); err != nil {
		return nil, wrapDeadlineAsTimeout(err)
	}
	return &pb.RotateKeyResponse{KeyId: s.cfg.State.View().WrappingKey()}, nil
}
