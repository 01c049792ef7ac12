package ganesha

import (
	"context"
	"os"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	stallCheckInterval = 500 * time.Millisecond
	// minStallTimeout keeps a short grace period from causing restarts on a disk that is only busy.
	minStallTimeout = 5 * time.Second
)

// monitorGrace kills a dedicated Ganesha whose volume stalls during the grace period, which would expire
// while no client can reclaim. It then returns only when the stall ends, which delays the restart.
func (s *server) monitorGrace(ctx context.Context, process *tool.Process) {
	// Ganesha forgets the absent clients at its second start, so a third one would save no lock.
	if s.recoveryDir == "" || s.hasStalled.Swap(false) {
		return
	}
	kill := func() {
		if ctx.Err() == nil && !s.hasGraceEnded.Load() {
			s.logger.Warn("ganesha: killed because its volume stalls in the grace period; clients reclaim their locks afterwards")
			s.hasStalled.Store(true)
			_ = process.Kill() // runProcess reports the exit.
		}
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(stallCheckInterval):
		}
		if s.hasGraceEnded.Load() {
			return
		}
		stalled := time.AfterFunc(max(s.grace/2, minStallTimeout), kill)
		s.touchRecoveryDir()
		stalled.Stop()
	}
}

// touchRecoveryDir lifts the share's rate limit meanwhile. That also completes the clients' records,
// which could wait behind their repeated writes until the grace period has expired.
func (s *server) touchRecoveryDir() {
	if s.throttle != nil {
		defer s.throttle.Lift()()
	}
	// The mount makes this change synchronous, like a client's record. Its owner detects failures.
	_ = os.Chtimes(s.recoveryDir, time.Time{}, time.Now())
}
