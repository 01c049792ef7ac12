package server

import (
	"context"

	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// lastKnownState returns the state from which health is derived without a quorum.
func (s *Server) lastKnownState() (*fsm.View, Status) {
	if s.cfg.LastKnown != nil {
		v, status, err := s.cfg.LastKnown()
		if err == nil {
			return v, status
		}
		s.cfg.Logger.Warn("health: the log cannot be read, so the verdict uses an older state", "error", err)
	}
	return s.cfg.State.View(), s.cfg.Membership.Status()
}

// verifyCallerOf is verifyCaller for one method. A node that has started without a quorum may find
// its users only in its log, and they must be able to learn what is wrong.
func (s *Server) verifyCallerOf(ctx context.Context, method string, who claim) (*fsm.View, error) {
	v, err := s.verifyCaller(ctx, who)
	if method == pb.ClusterService_GetHealth_FullMethodName && isQuorumError(err) {
		if known, _ := s.lastKnownState(); who.verifyCredential(known, s.nowNanos()) == nil {
			return known, nil
		}
	}
	return v, err
}
