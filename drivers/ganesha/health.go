package ganesha

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// checksPerTimeout is the number of health checks within Config.Silence.
const checksPerTimeout = 6

// monitorHealth checks a started Ganesha until ctx is done, and kills it if all checks within
// Config.Silence fail. supervise then restarts it, and clients reclaim their open files. A single
// timeout proves nothing, because this process may have been stopped when the reply arrived.
func (s *server) monitorHealth(ctx context.Context, process *tool.Process) {
	ticker := time.NewTicker(s.silence / checksPerTimeout)
	defer ticker.Stop()
	defer s.isSilent.Store(false)
	for unanswered := 0; unanswered < checksPerTimeout; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		// Skip health checks while Ganesha starts; startTimeout covers that phase.
		if !s.isReady() {
			continue
		}
		pingCtx, cancel := context.WithTimeout(ctx, s.silence/checksPerTimeout)
		err := s.ping(pingCtx)
		cancel()
		if s.throttle != nil && s.throttle.HasWaiters() {
			err = nil // All threads can wait for the share's rate limit.
		}
		s.isSilent.Store(err != nil)
		unanswered++
		if err == nil {
			unanswered = 0
		}
	}
	s.logger.Error("ganesha: killed because it does not respond", "silence", s.silence)
	s.updateState(func() { s.errorLines = append(s.errorLines, fmt.Sprintf("it had not answered for %v", s.silence)) })
	// Ignore the error, because runProcess reports the resulting exit.
	_ = process.Kill()
}

// ReplyError returns an error while Ganesha runs but has not replied to the last health check.
func (e *Exporter) ReplyError() error {
	if e.server.isSilent.Load() {
		return fmt.Errorf("ganesha: does not respond; it is restarted after %v", e.server.silence)
	}
	return nil
}

func (s *server) isReady() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ready
}

// pingServer requests the NFSv4 pseudo root from the local server, and accepts any reply. The
// pseudo root is on no file system, so one hung disk does not block the reply. The ping fails only
// once all threads are blocked, when no share works anyway.
//
// pingServer also returns nil if the connection fails without being refused. A packet filter may be
// the cause, so Ganesha's state is unknown.
func pingServer(ctx context.Context, port uint16) error {
	conn, err := compound.Dial(ctx, net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
	if errors.Is(err, syscall.ECONNREFUSED) {
		return err
	} else if err != nil {
		return nil
	}
	defer conn.Close() // A Close error cannot affect the result.
	_, _, err = conn.Call(ctx, compound.Walk()...)
	return err
}
