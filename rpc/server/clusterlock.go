package server

import (
	"context"
	"encoding/base64"
	"fmt"
	"slices"
	"sync"
	"time"

	"filippo.io/age"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// unlockCheckTimeout lets a node finish a periodic check, and then run its command twice.
const unlockCheckTimeout = 70 * time.Second

// GetClusterLock returns the state of the lock on each node.
func (s *clusterService) GetClusterLock(ctx context.Context, req *pb.GetClusterLockRequest) (*pb.GetClusterLockResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	lock := v.ClusterLock()
	response := &pb.GetClusterLockResponse{Locked: lock.RequestedAt != 0}
	if response.Locked {
		response.RecoveryKey = &pb.RecoveryKey{Public: lock.Recovery.Public, Sealed: lock.Recovery.Sealed}
	}
	nodes := lockMembers(v)
	checks := make([]*peerv1.CheckUnlockResponse, len(nodes))
	if req.GetCheck() {
		checks = s.checkUnlockOfAll(ctx, nodes)
	}
	for i, node := range nodes {
		row := &pb.NodeLock{Node: node.Name, State: "locked", Problem: checks[i].GetProblem(), Unprotected: checks[i].GetUnprotected()}
		if node.RecoveryKey == "" {
			row.State = "not_locked"
		} else if node.RecoveryKey != lock.Recovery.Public {
			row.State = "old_passphrase"
		}
		if failure := v.LoopFailure(node.ID, cairn.LoopID{Loop: cairn.LoopUnlock, Instance: "lock"}); row.Problem == "" && failure != nil {
			row.Problem = failure.Message
		} else if node.State == cairn.NodeDown {
			row.Problem = nodeIsDown
		}
		response.Nodes = append(response.Nodes, row)
	}
	return response, nil
}

const nodeIsDown = "is down; start it, or remove it"

func lockMembers(v *fsm.View) []*cairn.Node {
	return slices.DeleteFunc(slices.Collect(v.NodesByName()), func(node *cairn.Node) bool { return node.Lost })
}

func (s *Server) checkUnlockOfAll(ctx context.Context, nodes []*cairn.Node) []*peerv1.CheckUnlockResponse {
	checks := make([]*peerv1.CheckUnlockResponse, len(nodes))
	var calls sync.WaitGroup
	for i, node := range nodes {
		calls.Go(func() { checks[i] = s.checkUnlock(ctx, node, &peerv1.CheckUnlockRequest{}) })
	}
	calls.Wait()
	return checks
}

// checkUnlock returns any failure as the response's problem.
func (s *Server) checkUnlock(ctx context.Context, node *cairn.Node, request *peerv1.CheckUnlockRequest) *peerv1.CheckUnlockResponse {
	switch {
	case node.State == cairn.NodeDown:
		return &peerv1.CheckUnlockResponse{Problem: nodeIsDown}
	case s.cfg.CheckUnlock == nil || node.CommandVersion < fsm.Version(&fsm.LockCluster{}):
		return &peerv1.CheckUnlockResponse{Problem: "runs a version of Cairn that cannot be locked; upgrade it"}
	}
	ctx, cancel := context.WithTimeout(ctx, unlockCheckTimeout)
	defer cancel()
	response, err := s.cfg.CheckUnlock(ctx, node.ID, request)
	if err != nil {
		return &peerv1.CheckUnlockResponse{Problem: fmt.Sprintf("does not respond: %v", err)}
	}
	return response
}

func recoveryKeyFromPB(key *pb.RecoveryKey) (cairn.RecoveryKey, error) {
	if _, err := age.ParseX25519Recipient(key.GetPublic()); err != nil {
		return cairn.RecoveryKey{}, fmt.Errorf("recovery key: its public part is not an X25519 recipient of age: %w", cairn.ErrInvalid)
	}
	if _, err := base64.StdEncoding.DecodeString(key.GetSealed()); err != nil {
		return cairn.RecoveryKey{}, fmt.Errorf("recovery key: its sealed part is not base64: %w", cairn.ErrInvalid)
	}
	return cairn.RecoveryKey{Public: key.GetPublic(), Sealed: key.GetSealed()}, nil
}

// LockCluster checks the unlock command of every node, and then makes the nodes encrypt their keys.
func (s *clusterService) LockCluster(ctx context.Context, req *pb.LockClusterRequest) (*pb.LockClusterResponse, error) {
	key, err := recoveryKeyFromPB(req.GetRecoveryKey())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	command := &fsm.LockCluster{Recovery: key}
	if v.ClusterLock().RequestedAt == 0 { // Otherwise the state machine tells a retry from a second lock.
		nodes := lockMembers(v)
		for i, check := range s.checkUnlockOfAll(ctx, nodes) {
			if check.GetProblem() != "" {
				return nil, fmt.Errorf("cluster: cannot be locked: node %s: %s: %w", nodes[i].Name, check.GetProblem(), cairn.ErrPrecondition)
			}
			command.Nodes = append(command.Nodes, nodes[i].ID)
		}
	}
	_, err = s.commitMutation(ctx, fixedChange(req.GetMutation(), command))
	return &pb.LockClusterResponse{}, err
}

// ReplaceRecoveryKey changes the recovery passphrase.
func (s *clusterService) ReplaceRecoveryKey(ctx context.Context, req *pb.ReplaceRecoveryKeyRequest) (*pb.ReplaceRecoveryKeyResponse, error) {
	key, err := recoveryKeyFromPB(req.GetRecoveryKey())
	if err == nil {
		_, err = s.commitMutation(ctx, fixedChange(req.GetMutation(), &fsm.ReplaceRecoveryKey{Recovery: key}))
	}
	return &pb.ReplaceRecoveryKeyResponse{}, err
}

// RebindNode makes the present output of a node's unlock command open its data directory.
func (s *clusterService) RebindNode(ctx context.Context, req *pb.RebindNodeRequest) (*pb.RebindNodeResponse, error) {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	node := v.NodeByName(req.GetNode())
	switch {
	case node == nil:
		return nil, fmt.Errorf("node %s: %w", req.GetNode(), cairn.ErrNotFound)
	case node.RecoveryKey == "":
		return nil, fmt.Errorf("node %s: is not locked: %w", node.Name, cairn.ErrPrecondition)
	}
	check := s.checkUnlock(ctx, node, &peerv1.CheckUnlockRequest{AcceptsNewOutput: true, Rebinds: !req.GetMutation().GetDryRun()})
	if check.GetProblem() != "" {
		return nil, fmt.Errorf("node %s: %s: %w", node.Name, check.GetProblem(), cairn.ErrPrecondition)
	}
	return &pb.RebindNodeResponse{}, nil
}

// lockNotes says what encryption does not protect yet.
func lockNotes(v *fsm.View) []string {
	const risk = "so encryption protects only disks that are removed from a machine"
	if unlocked := v.UnlockedNodes(); v.ClusterLock().RequestedAt != 0 && len(unlocked) > 0 {
		return []string{fmt.Sprintf("these nodes are not locked yet, %s: %s", risk, namelist.Join(unlocked))}
	}
	if v.HasVolumeKeys() && v.ClusterLock().RequestedAt == 0 {
		return []string{"the cluster is not locked, " + risk + "; the disks of the data directories have the keys"}
	}
	return nil
}
