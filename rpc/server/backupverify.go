package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// RepositoryVerifier is an optional interface of Backups.
type RepositoryVerifier interface {
	// VerifyRepository waits for a verification, and describes the damage that remains after it.
	VerifyRepository(ctx context.Context, repository string, depth cairn.VerifyDepth) (damage string, err error)
	// AcceptLoss forgets the backups that are reported as lost.
	AcceptLoss(ctx context.Context, repository string) error
}

// VerifyRepository lets the owner of a repository verify it now.
func (s *backupService) VerifyRepository(ctx context.Context, req *pb.VerifyRepositoryRequest) (*pb.VerifyRepositoryResponse, error) {
	if err := checkRepositoryName(req.GetRepository()); err != nil {
		return nil, err
	}
	verifier, ok := s.cfg.Backups.(RepositoryVerifier)
	if !ok {
		return nil, fmt.Errorf("repository %s: this server cannot verify it: %w", req.GetRepository(), cairn.ErrNotSupported)
	}
	if req.GetMutation().GetDryRun() {
		_, err := s.cfg.Backups.List(ctx, req.GetRepository())
		return &pb.VerifyRepositoryResponse{}, err
	}
	if req.GetAcceptLoss() {
		if err := verifier.AcceptLoss(ctx, req.GetRepository()); err != nil {
			return nil, wrapDeadlineAsTimeout(err)
		}
	}
	depth := cairn.VerifyStructure
	if req.GetReadData() {
		depth = cairn.VerifyData
	}
	damage, err := verifier.VerifyRepository(ctx, req.GetRepository(), depth)
	return &pb.VerifyRepositoryResponse{Damage: damage}, wrapDeadlineAsTimeout(err)
}
