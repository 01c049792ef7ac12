package unlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	pollInterval = time.Second
	// checkInterval is how long a command that has stopped working can go unnoticed.
	checkInterval = 5 * time.Minute
	retryInterval = 10 * time.Second
	callTimeout   = 10 * time.Second
)

// Cluster is the node's member of the cluster.
type Cluster interface {
	Identity() *identity.Identity
	View() *fsm.View
	ReadView(context.Context) (*fsm.View, error)
	Apply(context.Context, fsm.Meta, fsm.Command) (fsm.Result, error)
}

// Service locks a running node when the cluster is locked, and checks that it could start again.
type Service struct {
	peerv1.UnimplementedLockServiceServer
	DataDir     string
	Cluster     Cluster
	Command     func() Command // what the next start would run
	Unprotected func() []string
	Record      func(cairn.LoopID, error)

	applied cairn.RecoveryKey // with which this process has locked the node, and reported that

	mu        sync.Mutex // serializes runs of the command, because a TPM has few sessions
	nextCheck time.Time
}

// Run works until ctx is cancelled.
func (s *Service) Run(ctx context.Context) {
	for pause := time.Duration(0); sleep(ctx, pause); {
		pause = pollInterval
		if s.isBehind(s.Cluster.View()) && !s.followCluster(ctx) {
			pause = retryInterval
		}
		s.checkIfDue(ctx)
	}
}

func (s *Service) isBehind(v *fsm.View) bool {
	lock, row := v.ClusterLock(), v.Node(s.Cluster.Identity().Node)
	return lock.RequestedAt != 0 && row != nil && (s.applied != lock.Recovery || needsReport(v, row))
}

// needsReport also covers a lock that is complete because its last plain node was removed.
func needsReport(v *fsm.View, row *cairn.Node) bool {
	lock := v.ClusterLock()
	return row.RecoveryKey != lock.Recovery.Public || lock.CompletedAt == 0 && len(v.UnlockedNodes()) == 0
}

// followCluster returns false if the node has failed to lock. Without a leader it does nothing.
func (s *Service) followCluster(ctx context.Context) bool {
	// A node that replays its log must not return to an earlier passphrase.
	reading, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	v, err := s.Cluster.ReadView(reading)
	if err != nil || !s.isBehind(v) {
		return true
	}
	id, recovery := s.Cluster.Identity(), v.ClusterLock().Recovery
	s.mu.Lock()
	err = id.Lock(recovery, func() ([]byte, error) { return s.Command().RunTwice(ctx) })
	s.nextCheck = time.Time{}
	s.mu.Unlock()
	if err == nil && needsReport(v, v.Node(id.Node)) {
		meta := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(id.Node)}
		result, failed := s.Cluster.Apply(ctx, meta, &fsm.ReportLocked{Node: id.Node, Recovery: recovery.Public})
		if err = cmp.Or(failed, result.Err); errors.Is(err, cairn.ErrStale) {
			return true // The passphrase has changed again.
		}
	}
	if err == nil { // Not earlier: a report that has failed may be committed, and the failure must end.
		s.applied = recovery
	}
	s.Record(cairn.LoopID{Loop: cairn.LoopUnlock, Instance: "lock"}, err)
	return err == nil
}

// CheckSoon makes a check of the command due.
func (s *Service) CheckSoon() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nextCheck = time.Time{}
}

func (s *Service) checkIfDue(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Now().After(s.nextCheck) {
		_, _ = s.checkLock(ctx) // It records the result.
	}
}

// checkLock does what the next start would do, and records the result. The caller holds s.mu.
func (s *Service) checkLock(ctx context.Context) (isLocked bool, _ error) {
	lock, err := identity.ReadLock(s.DataDir)
	if lock != nil {
		var key identity.Key
		if key, err = s.Command().Open(ctx, lock); err == nil {
			err = s.Cluster.Identity().CheckStored(key)
		}
	} else if err == nil {
		err = s.Cluster.Identity().CheckLockFile()
	}
	if ctx.Err() != nil {
		return true, ctx.Err()
	}
	if s.nextCheck = time.Now().Add(checkInterval); err != nil {
		s.nextCheck = time.Now().Add(retryInterval)
	}
	if isLocked = lock != nil || err != nil; isLocked {
		s.Record(cairn.LoopID{Loop: cairn.LoopUnlock}, err)
	}
	return isLocked, err
}

// CheckUnlock implements peerv1.LockServiceServer.
func (s *Service) CheckUnlock(ctx context.Context, request *peerv1.CheckUnlockRequest) (*peerv1.CheckUnlockResponse, error) {
	response := &peerv1.CheckUnlockResponse{Unprotected: s.Unprotected()}
	if err := s.checkUnlock(ctx, request); err != nil {
		response.Problem = Describe(err)
	}
	return response, nil
}

func (s *Service) checkUnlock(ctx context.Context, request *peerv1.CheckUnlockRequest) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !request.GetAcceptsNewOutput() {
		if isLocked, err := s.checkLock(ctx); isLocked {
			return err
		}
	}
	secret, err := s.Command().RunTwice(ctx)
	if err != nil || !request.GetRebinds() {
		return err
	}
	if err := s.Cluster.Identity().Rebind(secret, s.Cluster.View().ClusterLock().Recovery); err != nil {
		s.nextCheck = time.Time{}
		return err
	}
	if _, err = s.checkLock(ctx); err != nil { // The lock may not have been the problem.
		return fmt.Errorf("has the new secret, but still could not start: %w", err)
	}
	return nil
}

// Describe returns the text of an error without its sentinel, for use inside another message.
func Describe(err error) string {
	text := strings.ToValidUTF8(err.Error(), "?")
	for _, sentinel := range []error{cairn.ErrPrecondition, cairn.ErrUnavailable} {
		text = strings.TrimSuffix(text, ": "+sentinel.Error())
	}
	return text
}
