package server

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// parseLock returns 0 for no lock. The state machine checks the cluster's own maximum.
func parseLock(seconds int64) (time.Duration, error) {
	if seconds < 0 || seconds > toSeconds(cairn.HighestMaxLock) {
		return 0, fmt.Errorf("lock of %d seconds: want 1s to %s: %w", seconds, cairn.FormatDuration(cairn.HighestMaxLock), cairn.ErrInvalid)
	}
	return time.Duration(seconds) * time.Second, nil
}

func toSeconds(d time.Duration) int64 { return int64(d / time.Second) }

// LockSnapshot sets or extends the lock of a snapshot.
func (s *snapshotService) LockSnapshot(ctx context.Context, req *pb.LockSnapshotRequest) (*pb.LockSnapshotResponse, error) {
	lock, err := parseLock(req.GetLockSeconds())
	if err != nil {
		return nil, err
	}
	command := func(id string) fsm.Command { return &fsm.LockSnapshot{Snapshot: cairn.SnapshotID(id), For: lock} }
	out, err := s.commitMutation(ctx, change{mutation: req.GetMutation(), replay: command, build: func(v *fsm.View) (fsm.Command, error) {
		snap, err := callerOf(ctx).findSnapshot(v, req.GetSnapshot(), req.GetShare(), req.GetProject())
		if err != nil {
			return nil, err
		}
		return command(string(snap.ID)), nil
	}})
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	snap := v.Snapshot(cairn.SnapshotID(out.id))
	if snap == nil {
		return nil, objectDeletedError(cairn.KindSnapshot, out.id)
	}
	return &pb.LockSnapshotResponse{Snapshot: snapshotPB(v, snap)}, nil
}

// LockGroupSnapshot sets or extends the locks of all members of a group snapshot.
func (s *groupService) LockGroupSnapshot(ctx context.Context, req *pb.LockGroupSnapshotRequest) (*pb.LockGroupSnapshotResponse, error) {
	lock, err := parseLock(req.GetLockSeconds())
	if err != nil {
		return nil, err
	}
	command := func(id string) fsm.Command {
		return &fsm.LockSnapshot{GroupSnapshot: cairn.GroupSnapshotID(id), For: lock}
	}
	out, err := s.commitMutation(ctx, change{mutation: req.GetMutation(), replay: command, build: func(v *fsm.View) (fsm.Command, error) {
		groupSnap, err := callerOf(ctx).findGroupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
		if err != nil {
			return nil, err
		}
		return command(string(groupSnap.ID)), nil
	}})
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	groupSnap := v.GroupSnapshot(cairn.GroupSnapshotID(out.id))
	if groupSnap == nil {
		return nil, objectDeletedError(cairn.KindGroupSnapshot, out.id)
	}
	return &pb.LockGroupSnapshotResponse{Snapshot: groupSnapshotPB(v, groupSnap)}, nil
}

// GetMaxLock fails while a node is too old for locks. As the leader, such a node would ignore the
// lock in a request, so clients call this first.
func (s *snapshotService) GetMaxLock(ctx context.Context, req *pb.GetMaxLockRequest) (*pb.GetMaxLockResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	if old := v.OutdatedNodeNames(fsm.SnapshotLocksVersion); len(old) > 0 {
		return nil, fmt.Errorf("locks: need a newer version on %s; upgrade first: %w", strings.Join(old, ", "), cairn.ErrUpgrade)
	}
	return &pb.GetMaxLockResponse{MaxLockSeconds: toSeconds(v.Cluster().LockLimit())}, nil
}

// SetMaxLock sets the total time for which one snapshot can be locked.
func (s *snapshotService) SetMaxLock(ctx context.Context, req *pb.SetMaxLockRequest) (*pb.SetMaxLockResponse, error) {
	limit, err := parseLock(req.GetMaxLockSeconds())
	if err != nil {
		return nil, err
	}
	_, err = s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.SetMaxLock{Max: limit}))
	return &pb.SetMaxLockResponse{}, err
}
