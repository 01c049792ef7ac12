package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/policy"
)

// handOverLostPrimary returns cairn.ErrStale if another replica has become active.
func (m *syncStrategy) handOverLostPrimary(ctx context.Context, lost error) error {
	return m.handOverTo(ctx, m.findSuccessor(policy.WorseData), lost)
}

// handOverFailedRevert lets an eligible replica repeat a user's revert, as it would if this node had
// died. Nothing is served until a replica has reverted, and the revert can no longer be aborted.
func (m *syncStrategy) handOverFailedRevert(ctx context.Context) error {
	row := m.want.Replica
	failure := m.results.failed[stepKey{OpRevert, row.Want.Revert}]
	// After a timeout the pool may still be reverting, so this replica could not become a mirror.
	mayBeRunning := row.Have.Fault.Code == cairn.FaultTimeout || errors.Is(failure, cairn.ErrBusy)
	if failure == nil || mayBeRunning || row.Role != cairn.RoleActive || m.view.RunningRevert(row.Share) == nil || !m.hasLastingFault() {
		return nil
	}
	// A replica that has left the set after the revert blocked it has already failed to revert. Its
	// fault ended with its role, so only this check keeps the role from going round forever.
	return m.handOverTo(ctx, m.findSuccessorFunc(policy.WorseData, func(r *cairn.Replica) bool { return r.OutOfSyncAt <= m.set.BlockedAt }), failure)
}

// handOverTo does nothing if id is empty.
func (m *syncStrategy) handOverTo(ctx context.Context, id cairn.ReplicaID, cause error) error {
	if id == "" {
		return nil
	}
	reason := strings.ToValidUTF8(cause.Error(), "?")
	if err := m.propose(ctx, &fsm.ChangeMirrors{Node: m.cfg.Node, Replica: m.id, Version: m.set.Version, Successor: id, Reason: reason}); err != nil {
		return fmt.Errorf("hand over to replica %s: %w", id, err)
	}
	return mirror.ErrHandedOver
}

// findSuccessor returns another working replica that has all flushed writes, or "".
func (s *subject) findSuccessor(why policy.Resignation) cairn.ReplicaID {
	return s.findSuccessorFunc(why, func(*cairn.Replica) bool { return true })
}

func (s *subject) findSuccessorFunc(why policy.Resignation, isSuitable func(*cairn.Replica) bool) cairn.ReplicaID {
	set := s.view.MirrorSet(s.want.Share.ID)
	safe := slices.DeleteFunc(slices.Concat(set.Members, set.Eligible), func(id cairn.ReplicaID) bool {
		r := s.view.Replica(id)
		return id == s.id || !isReadyToMirror(s.view, r) || !s.view.Pool(r.Pool).Fault.Healthy() || !isSuitable(r)
	})
	return s.roles(s.view).Successor(s.want.Share, why, safe)
}

// shouldHandOver reports whether a primary has had its fault for too long, and has a successor. The
// fault is on record, so the role cannot return until the replica works again.
func (s *subject) shouldHandOver(why policy.Resignation) bool {
	row := s.want.Replica
	return s.view.MirrorSet(row.Share) != nil && s.view.CanLead(row) && s.hasLastingFault() && s.findSuccessor(why) != ""
}

func (s *subject) hasLastingFault() bool {
	fault := s.want.Replica.Have.Fault
	return !fault.Healthy() && s.cfg.Now().Sub(time.Unix(0, fault.At)) >= policy.ResignTime*time.Duration(s.cfg.Patience)
}
