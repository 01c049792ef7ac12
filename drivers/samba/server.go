package samba

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// startTimeout is how long a start may take before smbd is considered hung.
	startTimeout = time.Minute
	// logTailLines is how many log lines the error includes when smbd exits.
	logTailLines = 3
)

// server supervises the main smbd process, which listens and forks a process for each client.
type server struct {
	binary, dir string
	cluster     string
	port        uint16
	logger      *slog.Logger
	lastSender  atomic.Uint32 // numbers the sockets of sendMessages

	mu      sync.Mutex
	changed chan struct{} // closed whenever a field below changes
	process *tool.Process
	group   int // process group ID; 0 once all its processes have exited
	// canReload is set once smbd handles SIGHUP. Before that, the signal would kill it.
	canReload bool
	ready     bool
	failure   error // why smbd is down; nil before the first start and while it runs
	isPaused  bool  // failure is the cause of a Suspend
	logTail   []string
	domain    *Domain // changes only while smbd is suspended
}

// superviseDaemon keeps smbd running until ctx is done.
func (s *server) superviseDaemon(ctx context.Context) {
	tool.Supervise(ctx, time.Second, s.runProcess, func(err error, pause time.Duration) {
		s.logger.Error("samba: smbd exited; SMB shares are unavailable until it restarts", "error", err, "restart_in", pause)
	})
}

// runProcess starts smbd, waits for it to exit, and returns the cause. It then kills the remaining
// client processes.
func (s *server) runProcess(ctx context.Context) error {
	if err := checkDependencies(ctx, s.binary); err != nil {
		return s.recordExit(err)
	}
	if err := fence.CheckPortOwner(s.port, func() int { return 0 }); err != nil {
		return s.recordExit(err)
	}
	var domain *Domain
	s.updateState(func() { s.logTail, domain = nil, s.domain })
	if err := s.resetStateDirs(ctx, domain); err != nil {
		return s.recordExit(err)
	}
	log := &tool.Lines{Each: s.handleLogLine}
	process, err := tool.Start(tool.Spec{
		Name: s.binary,
		Args: []string{"--foreground", "--no-process-group", "--debug-stdout", "--configfile=" + filepath.Join(s.dir, configFile)},
		Env:  s.environment(domain), Stdout: log, Stderr: log, OwnGroup: true,
	})
	if err != nil {
		return s.recordExit(err)
	}
	s.updateState(func() { s.process, s.group = process, process.Pid() })
	stop := context.AfterFunc(ctx, func() { _ = process.Kill() })
	defer stop()
	starting, started := context.WithTimeout(ctx, startTimeout)
	defer started()
	if err := s.waitUntilListening(starting, process); err != nil {
		// The process.Wait call below reports the failed start.
		_ = process.Kill()
	}
	err = process.Wait()
	if err == nil {
		err = errors.New("exit 0")
	}
	err = s.recordExit(err)
	// Keep the process group ID until all its processes have exited: one that is blocked on a disk
	// could still write after another node has taken over. Close retries the kill.
	if killSambaProcesses(ctx, s.dir, process.Pid()) == nil {
		s.updateState(func() { s.group = 0 })
	}
	return err
}

// environment returns the variables with which Samba's programs find the share users.
func (s *server) environment(domain *Domain) []string {
	env := []string{"LD_PRELOAD=" + nssWrapper, "NSS_WRAPPER_PASSWD=" + filepath.Join(s.dir, "passwd"), "NSS_WRAPPER_GROUP=" + filepath.Join(s.dir, "group")}
	if domain != nil {
		env = append(env, domain.environment(s.dir)...)
	}
	return env
}

// resetStateDirs clears smbd's databases. Its old locks and open files are stale, because another
// node may have been the writer in between.
func (s *server) resetStateDirs(ctx context.Context, domain *Domain) error {
	for _, name := range []string{"private", "lock", "state", "cache", "pid", "ncalrpc", sessionsDir} {
		path := filepath.Join(s.dir, name)
		if err := errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o755)); err != nil {
			return err
		}
	}
	private := filepath.Join(s.dir, "private")
	if err := errors.Join(os.Chmod(private, 0o700), s.linkLimits()); err != nil {
		return err
	}
	if domain != nil {
		if err := domain.writeFiles(s.dir); err != nil {
			return err
		}
		return s.setLocalSID(ctx, filepath.Join(s.dir, configFile))
	}
	// Samba imports its SID from this file (source3/passdb/machine_sid.c).
	return os.WriteFile(filepath.Join(private, "MACHINE.SID"), []byte(domainSID(s.cluster)+"\n"), 0o600)
}

// waitUntilListening waits until smbd accepts connections or exits. It marks the server ready in
// the first case.
func (s *server) waitUntilListening(ctx context.Context, process *tool.Process) error {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		listens, err := fence.Listens(s.port, process.Pid())
		if err != nil {
			return err
		}
		// smbd binds IPv6 first, so also check that it accepts IPv4 connections.
		if listens && acceptsConnections(ctx, s.port) {
			s.updateState(func() { s.canReload = true })
			if err := s.reloadConfig(); err != nil { // Apply configuration changes made during the start.
				return err
			}
			s.updateState(func() { s.ready, s.failure = true, nil })
			return nil
		}
		select {
		case <-ticker.C:
		case <-process.Done():
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func acceptsConnections(ctx context.Context, port uint16) bool {
	connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
	return err == nil && connection.Close() == nil
}

func (s *server) recordExit(err error) error {
	s.updateState(func() {
		s.failure = fmt.Errorf("samba is not running: %w", err)
		if len(s.logTail) > 0 {
			s.failure = fmt.Errorf("%w: %s", s.failure, strings.Join(s.logTail, "; "))
		}
		err = s.failure
		s.process, s.canReload, s.ready = nil, false, false
	})
	return err
}

// handleLogLine logs one line of smbd's output and adds it to the log tail. At Samba's default log
// level, all lines except the banner are errors.
func (s *server) handleLogLine(text string) {
	text = strings.TrimSpace(text)
	if text == "" || strings.HasPrefix(text, "[") { // Skip the header line with time and source location.
		return
	}
	s.logger.Debug("samba: " + text)
	s.updateState(func() {
		s.logTail = append(s.logTail, text)
		s.logTail = s.logTail[max(0, len(s.logTail)-logTailLines):]
	})
}

// updateState calls the do function under the lock and wakes the goroutines that wait for a change.
func (s *server) updateState(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// waitUntilReady waits for a start in progress. It returns cairn.ErrUnavailable if smbd has failed.
func (s *server) waitUntilReady(ctx context.Context) error {
	for {
		s.mu.Lock()
		ready, failure := s.ready, s.failure
		if s.changed == nil {
			s.changed = make(chan struct{})
		}
		changed := s.changed
		s.mu.Unlock()
		switch {
		case failure != nil:
			return fmt.Errorf("%w: %w", cairn.ErrUnavailable, failure)
		case ready:
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("samba: has not started: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// pids returns the PID of the main smbd, or 0 if it is not running, and the ID of its process
// group, which may outlive it.
func (s *server) pids() (smbd, group int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process != nil {
		smbd = s.process.Pid()
	}
	return smbd, s.group
}

// reloadConfig sends SIGHUP to every smbd process. Each handles the signal before its next request.
// An smbd that is still starting is reloaded once it is ready.
func (s *server) reloadConfig() error {
	s.mu.Lock()
	heeds, group := s.canReload, s.group
	s.mu.Unlock()
	if !heeds {
		return nil
	}
	pids, err := listGroupProcesses(group, "smbd")
	if err != nil {
		return err
	}
	for _, pid := range pids {
		if err := syscall.Kill(pid, syscall.SIGHUP); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("process %d of smbd: reload: %w", pid, err)
		}
	}
	return nil
}
