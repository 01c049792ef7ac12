// Package tgt exports volumes over iSCSI with a tgtd (github.com/fujita/tgt) that Cairn starts and
// supervises. It needs no kernel module.
//
// That tgtd has its own control socket in the node's data directory. The package never contacts
// another tgtd on the machine, such as the distribution's service.
//
// iscsi.Exporter decides which hosts may access which volumes.
package tgt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// initialBackoff is the delay before the first restart of tgtd.
	initialBackoff = 500 * time.Millisecond
	// startTimeout is how long a start may take before tgtd is considered hung.
	startTimeout = 30 * time.Second
	// healthCheckInterval is how often the server checks that tgtd responds.
	healthCheckInterval = 10 * time.Second
	// logTailLines is how many log lines the error includes when tgtd exits.
	logTailLines = 3
)

// Config configures a Server.
type Config struct {
	Binary string // name or path of the program; the default is "tgtd"
	// StateDir holds the control socket. New creates it.
	StateDir string
	// Listen holds the addresses on which tgtd accepts hosts.
	Listen []netip.AddrPort
	Logger *slog.Logger
}

// Server implements iscsi.Server. From the first Open until Close, a goroutine supervises tgtd and
// restores the open targets after a restart.
type Server struct {
	config  Config
	running context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu      sync.Mutex
	changed chan struct{} // closed and replaced whenever a field below changes
	started bool
	// wanted holds the targets to restore when tgtd restarts.
	wanted  map[string]iscsi.TargetConfig
	daemon  *daemon // the running tgtd; nil until it has restored the targets
	process *tool.Process
	failure error // why tgtd is down; nil before and during a start
	logTail []string
}

var (
	_ iscsi.Server = (*Server)(nil)
	_ iscsi.Pauser = (*Server)(nil)
)

// New returns a server, which starts tgtd on the first Open. It returns cairn.ErrInvalid for an
// invalid config, and an error if it cannot create the state directory.
func New(config Config) (*Server, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(config.StateDir, 0o700); err != nil {
		return nil, fmt.Errorf("tgt: state directory: %w", err)
	}
	config.Binary = cmp.Or(config.Binary, "tgtd")
	s := &Server{config: config, changed: make(chan struct{}), wanted: make(map[string]iscsi.TargetConfig)}
	s.running, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// Validate returns cairn.ErrInvalid for a configuration that New rejects.
func (c Config) Validate() error {
	if len(c.Listen) == 0 {
		return fmt.Errorf("tgt: no address to listen on: %w", cairn.ErrInvalid)
	}
	if limit := 90; len(c.StateDir) > limit { // A socket path is limited to 107 bytes.
		return fmt.Errorf("tgt: state directory %s: has more than %d bytes: %w", c.StateDir, limit, cairn.ErrInvalid)
	}
	return nil
}

// Close stops tgtd and waits for it to exit.
func (s *Server) Close() error {
	s.updateState(func() { s.started = true }) // Keep a late Open from starting tgtd.
	s.cancel()
	s.wg.Wait()
	return nil
}

// PID returns the process ID of this server's tgtd, or 0 if it is not running.
func (s *Server) PID() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process == nil {
		return 0
	}
	return s.process.Pid()
}

// Open implements iscsi.Server. If tgtd is not running, it returns cairn.ErrUnavailable with tgtd's
// last log lines.
func (s *Server) Open(ctx context.Context, cfg iscsi.TargetConfig) error {
	if !isSafePath(cfg.Root) {
		return fmt.Errorf("tgtd cannot use a path with a comma or a line break: %q: %w", cfg.Root, cairn.ErrNotSupported)
	}
	s.updateState(func() {
		// Forget the target's old configuration, or a restart of tgtd would readmit a revoked host.
		delete(s.wanted, cfg.Name)
		if !s.started {
			s.started = true
			s.wg.Go(s.superviseDaemon)
		}
	})
	daemon, err := s.waitForDaemon(ctx)
	if err != nil {
		return err
	}
	if err := daemon.openTarget(ctx, cfg); err != nil {
		return err
	}
	exited := false
	s.updateState(func() {
		if exited = s.daemon != daemon; !exited {
			s.wanted[cfg.Name] = cfg
		}
	})
	if exited {
		return fmt.Errorf("tgtd exited during the operation: %w", cairn.ErrUnavailable)
	}
	return nil
}

// isSafePath reports whether path has no characters that tgtd treats as separators.
func isSafePath(path string) bool { return !strings.ContainsAny(path, ",\n\x00") }

// Shut implements iscsi.Server. It succeeds if tgtd is not running, because nothing is served then.
func (s *Server) Shut(ctx context.Context, name string) error {
	return s.forgetAndStopTarget(ctx, name, func(d *daemon) error { return d.removeTarget(ctx, name) })
}

// Pause implements iscsi.Pauser.
func (s *Server) Pause(ctx context.Context, name string) error {
	return s.forgetAndStopTarget(ctx, name, func(d *daemon) error {
		t := d.findTarget(name)
		if t == nil || !t.hasDisk {
			return d.removeTarget(ctx, name)
		}
		_, err := d.pauseTarget(ctx, t)
		return err
	})
}

// forgetAndStopTarget keeps the target from being restored when tgtd restarts, and calls the stop
// function if tgtd is running.
func (s *Server) forgetAndStopTarget(ctx context.Context, name string, stop func(*daemon) error) error {
	s.updateState(func() { delete(s.wanted, name) })
	daemon, err := s.waitForDaemon(ctx)
	switch {
	case errors.Is(err, cairn.ErrUnavailable):
		return nil
	case err != nil:
		return err
	}
	return stop(daemon)
}

// updateState calls the do function under the lock and wakes the goroutines that wait for a change.
func (s *Server) updateState(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
	close(s.changed)
	s.changed = make(chan struct{})
}

// waitForDaemon returns the running tgtd, waiting for a start in progress. It returns
// cairn.ErrUnavailable if tgtd is not running.
func (s *Server) waitForDaemon(ctx context.Context) (*daemon, error) {
	for {
		s.mu.Lock()
		started, daemon, failure, changed := s.started, s.daemon, s.failure, s.changed
		s.mu.Unlock()
		switch {
		case !started || s.running.Err() != nil:
			return nil, fmt.Errorf("tgtd is not running: %w", cairn.ErrUnavailable)
		case daemon != nil:
			return daemon, nil
		case failure != nil:
			return nil, fmt.Errorf("%w: %w", failure, cairn.ErrUnavailable)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("tgtd: has not started: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// superviseDaemon keeps tgtd running until the server is closed.
func (s *Server) superviseDaemon() {
	tool.Supervise(s.running, initialBackoff, s.runDaemonAndRecordExit, func(err error, pause time.Duration) {
		s.config.Logger.Error("tgtd has ended; iSCSI volumes are unavailable until it restarts", "error", err, "restart_in", pause)
	})
}

// runDaemonAndRecordExit runs tgtd until it exits, and stores the cause for waitForDaemon.
func (s *Server) runDaemonAndRecordExit(ctx context.Context) error {
	s.updateState(func() { s.failure = nil })
	err := fmt.Errorf("tgtd is not running: %w", s.runProcess(ctx))
	s.updateState(func() {
		if len(s.logTail) > 0 {
			err = fmt.Errorf("%w: %s", err, strings.Join(s.logTail, "; "))
		}
		s.failure = err
	})
	return err
}

// runProcess starts tgtd, waits for it to exit, and returns the cause.
func (s *Server) runProcess(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.updateState(func() { s.logTail = nil })
	socket, log := filepath.Join(s.config.StateDir, "control"), &tool.Lines{Each: s.handleLogLine}
	process, err := tool.Start(tool.Spec{
		Name: s.config.Binary, Args: []string{"-f", "-C", controlPort, "--iscsi", "portal=" + startPortal}, Env: []string{"TGT_IPC_SOCKET=" + socket},
		Stdout: log, Stderr: log, OwnGroup: true,
	})
	if err != nil {
		return err
	}
	s.updateState(func() { s.process = process })
	stop := context.AfterFunc(ctx, func() { _ = process.Kill() })
	defer stop()
	var serving sync.WaitGroup
	killed := ""
	serving.Go(func() {
		killed = s.monitorProcess(ctx, process, newDaemon(controlSocket(socket+"."+controlPort), s.config))
	})
	err = process.Wait()
	cancel()
	serving.Wait()
	s.updateState(func() { s.process, s.daemon = nil, nil })
	switch {
	case killed != "":
		return errors.New(killed)
	case err == nil:
		return errors.New("exit 0")
	}
	return err
}

// controlPort is tgtd's control port number. It is only a suffix of the socket's file name.
const controlPort = "1"

// monitorProcess restores the targets in a newly started tgtd and then checks its health
// periodically. If tgtd fails, monitorProcess kills it and returns the reason.
func (s *Server) monitorProcess(ctx context.Context, process *tool.Process, d *daemon) (killed string) {
	err := s.restoreTargets(ctx, d)
	for err == nil {
		timer := time.NewTimer(healthCheckInterval)
		select {
		case <-timer.C:
			_, err = d.control.call(ctx, request{Mode: modePortal, Op: opShow}, "")
		case <-ctx.Done():
			timer.Stop()
			return ""
		}
	}
	if ctx.Err() != nil {
		return ""
	}
	_ = process.Kill()
	return err.Error()
}

func (s *Server) restoreTargets(ctx context.Context, d *daemon) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := d.openPortals(ctx); err != nil {
		return err
	}
	for {
		s.mu.Lock()
		var next *iscsi.TargetConfig
		for name, cfg := range s.wanted {
			if !d.hasTarget(name) {
				next = &cfg
				break
			}
		}
		if next == nil {
			s.daemon = d
			close(s.changed)
			s.changed = make(chan struct{})
			s.mu.Unlock()
			return nil
		}
		s.mu.Unlock()
		if err := d.openTarget(ctx, *next); err != nil {
			// Log the failure and go on to restore the remaining targets.
			s.config.Logger.Error("cannot restore a volume's target after tgtd restarted", "target", next.Name, "error", err)
		}
	}
}

// handleLogLine logs one line of tgtd's output and adds it to the log tail.
func (s *Server) handleLogLine(text string) {
	if strings.Contains(text, "io error") {
		// Warn about disk I/O errors, because the host receives them too.
		s.config.Logger.Warn(text)
	} else {
		s.config.Logger.Debug(text)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.logTail = append(s.logTail, text)
	s.logTail = slices.Clone(s.logTail[max(0, len(s.logTail)-logTailLines):])
}
