package ganesha

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// startTimeout is how long a start may take before Ganesha counts as hung.
	startTimeout = time.Minute
	// maxErrorLines is the number of severe log lines kept for error messages.
	maxErrorLines = 3
)

// server tracks the Ganesha process and the state derived from its log. One goroutine starts and
// restarts the process.
type server struct {
	binary, dir string
	logger      *slog.Logger
	// prepare writes the configuration and returns the IDs of its exports.
	prepare func() ([]uint16, error)
	// ping returns nil once Ganesha replies, or an error when ctx is done. Ganesha is killed if all
	// pings fail for the period s.silence.
	ping     func(ctx context.Context) error
	silence  time.Duration
	isSilent atomic.Bool // whether the last ping of the running process failed

	newRenewer func() *leaseRenewer // called for each process

	recoveryDir   string           // empty unless the server is dedicated
	throttle      drivers.Throttle // may be nil
	grace         time.Duration
	hasGraceEnded atomic.Bool
	hasStalled    atomic.Bool // whether monitorGrace has killed the last process

	mu      sync.Mutex
	changed chan struct{} // closed whenever a field below changes
	started bool
	process *tool.Process
	ready   bool
	// failure is the reason why Ganesha is not running. It is nil before the first start and while
	// Ganesha runs.
	failure    error
	errorLines []string
	wanted     map[uint16]bool // export IDs in the configuration
	live       map[uint16]bool // exports that Ganesha has listed as served
	listing    map[uint16]bool // export IDs that Ganesha has logged since the last reload
	inUse      map[uint16]bool // exports that Ganesha still has, or that still have requests in progress
	everListed map[uint16]bool // export IDs that this Ganesha process has ever logged as served
	lastReload reloadState
}

// reloadState is what Ganesha has logged since its last SIGHUP, from any sender.
type reloadState struct {
	serial       int  // number of SIGHUPs received
	read         bool // whether Ganesha has read the configuration
	parseFailed  bool // whether Ganesha failed to parse the configuration
	errorsLogged bool // whether Ganesha has logged the configuration errors
}

// isComplete reports whether Ganesha has logged the full result of the reload. allListed is true if
// it has listed every wanted export.
func (r reloadState) isComplete(allListed bool) bool {
	return r.read && allListed || (r.read || r.parseFailed) && r.errorsLogged
}

// supervise keeps Ganesha running until ctx is done.
func (s *server) supervise(ctx context.Context) {
	tool.Supervise(ctx, time.Second, s.runProcess, func(err error, pause time.Duration) {
		s.logger.Error("ganesha: exited; its shares are not served until it restarts", "error", err, "restart_in", pause)
	})
}

// runProcess runs Ganesha until it exits, and returns the reason.
func (s *server) runProcess(ctx context.Context) error {
	wanted, err := s.prepare()
	if err != nil {
		return s.recordExit(err)
	}
	s.hasGraceEnded.Store(false)
	renewer := s.newRenewer()
	log, finishLog, err := openLogPipe(s.handleLogLine, renewer.observe)
	if err != nil {
		return s.recordExit(err)
	}
	s.updateState(func() {
		s.errorLines = nil
		s.wanted, s.inUse = toSet(wanted), toSet(wanted)
		s.live, s.ready = make(map[uint16]bool), false
		s.listing, s.everListed = s.live, make(map[uint16]bool)
	})
	process, err := tool.Start(tool.Spec{
		Name: s.binary,
		Args: []string{
			"-F", "-f", filepath.Join(s.dir, "ganesha.conf"), "-p", filepath.Join(s.dir, "ganesha.pid"), "-L", "STDERR", "-N", "NIV_EVENT",
			// The epoch is the write verifier, whose change makes clients repeat uncommitted writes. Its
			// default, the time in seconds, can equal that of the share's previous server.
			"-E", strconv.Itoa(1 + rand.IntN(math.MaxInt32-1)),
		},
		Env: []string{
			// libblkid's cache would have the UUID of a loop device's previous file system.
			"BLKID_FILE=/dev/null",
			// calloc clears the heap's padding, which makes 25 MiB of Ganesha's empty hash tables
			// resident. Setting it fixes the thresholds, which must stay above the buffers of 1 MiB.
			"GLIBC_TUNABLES=glibc.malloc.top_pad=0:glibc.malloc.mmap_threshold=4194304:glibc.malloc.trim_threshold=8388608",
		},
		Stdout: log, Stderr: log, OwnGroup: true,
	})
	if err != nil {
		finishLog()
		return s.recordExit(err)
	}
	s.updateState(func() { s.process = process })
	stop := context.AfterFunc(ctx, func() { _ = process.Kill() })
	defer stop()
	hung := time.AfterFunc(startTimeout, func() { s.killIfNotReady(process) })
	defer hung.Stop()
	watched, unwatch := context.WithCancel(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { s.monitorHealth(watched, process) })
	watching.Go(func() { s.monitorGrace(watched, process) })
	watching.Go(func() { renewer.run(watched) })
	err = process.Wait()
	unwatch()
	finishLog()
	watching.Wait()
	if err == nil {
		err = errors.New("exit 0")
	}
	return s.recordExit(err)
}

func (s *server) killIfNotReady(process *tool.Process) {
	if !s.isReady() {
		// Ignore the error, because runProcess reports the resulting exit.
		_ = process.Kill()
	}
}

func (s *server) recordExit(err error) error {
	s.updateState(func() {
		s.failure = fmt.Errorf("ganesha is not running: %w", err)
		if len(s.errorLines) > 0 {
			s.failure = fmt.Errorf("%w: %s", s.failure, strings.Join(s.errorLines, "; "))
		}
		err = s.failure
		s.process, s.ready = nil, false
		s.live, s.listing, s.inUse = nil, nil, nil
	})
	return err
}

// handleLogLine parses one line of Ganesha's log and updates the state.
func (s *server) handleLogLine(text string) {
	l, ok := parseLogLine(text)
	if !ok {
		s.logger.Debug("ganesha: " + text)
		return
	}
	if l.isSevere() {
		s.logger.Warn("ganesha: "+l.text, "component", l.component, "severity", l.level)
	}
	s.updateState(func() { s.updateStateFromLog(l) })
}

func (s *server) updateStateFromLog(l logEntry) {
	parseFailed := l.function == "reread_config" && strings.HasPrefix(l.text, "Error while parsing new configuration file")
	// Ganesha's config_errs_to_log and reread_config functions log only a summary, after the actual
	// cause.
	summary := l.function == "config_errs_to_log" || l.function == "reread_config"
	if l.isSevere() && !parseFailed && (!summary || len(s.errorLines) == 0) {
		s.errorLines = append(s.errorLines, l.text)
		s.errorLines = s.errorLines[max(0, len(s.errorLines)-maxErrorLines):]
	}
	switch {
	case strings.TrimSpace(l.text) == "NFS SERVER INITIALIZED":
		s.ready, s.failure = true, nil
	case strings.HasPrefix(l.text, "SIGHUP_HANDLER: Received SIGHUP"):
		s.lastReload = reloadState{serial: s.lastReload.serial + 1}
	case l.text == "NFS Server Now NOT IN GRACE":
		s.hasGraceEnded.Store(true)
	case l.text == "Reread exports complete":
		s.lastReload.read = true
		s.listing = make(map[uint16]bool)
	case parseFailed:
		// Ganesha logs the causes of a parse failure in later lines.
		s.lastReload.parseFailed = true
	case l.function == "config_errs_to_log", summary && l.isSevere():
		// Since Ganesha 6, configuration errors are reported by config_errs_to_log or by a severe
		// reread_config line.
		s.lastReload.errorsLogged = true
	}
	if n, ok := matchExportID(listedPattern, l.text); ok && l.level == "INFO" && s.listing != nil {
		s.listing[n] = true
		if s.everListed != nil {
			s.everListed[n] = true
		}
	}
	// Ganesha logs that it freed an export both for a served export and for its parsed
	// configuration. The message refers to the served export only if the ID is no longer
	// configured.
	if n, ok := matchExportID(freedPattern, l.text); ok && !s.wanted[n] {
		delete(s.inUse, n)
	}
}

// updateState calls the do function under the mutex and wakes all waiters.
func (s *server) updateState(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// waitUntil blocks until condition, which runs under the mutex, returns true.
func (s *server) waitUntil(ctx context.Context, what string, condition func() bool) error {
	for {
		s.mu.Lock()
		if condition() {
			s.mu.Unlock()
			return nil
		}
		if s.changed == nil {
			s.changed = make(chan struct{})
		}
		changed := s.changed
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("ganesha: %s: %w: %w", what, cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// waitReady waits for a start in progress, and returns cairn.ErrUnavailable if Ganesha is not
// running. It also waits until the process handle is set: Ganesha may log that it is ready before
// that, and a reload needs the handle to send SIGHUP.
func (s *server) waitReady(ctx context.Context) error {
	var failure error
	err := s.waitUntil(ctx, "has not started", func() bool {
		failure = s.failure
		if !s.started {
			failure = errors.New("not started yet")
		}
		return s.ready && s.process != nil || failure != nil
	})
	if err == nil && failure != nil {
		err = fmt.Errorf("%w: %w", cairn.ErrUnavailable, failure)
	}
	return err
}

// reloadConfig makes Ganesha reread its configuration, which contains the wanted exports, and waits
// for the result. A rejected export is not an error here. It is missing from Ganesha's list, so
// checkExportListed reports it.
func (s *server) reloadConfig(ctx context.Context, wanted []uint16) error {
	if err := s.waitReady(ctx); err != nil {
		return err
	}
	var process *tool.Process
	before := 0
	s.updateState(func() {
		process, before, s.errorLines = s.process, s.lastReload.serial, nil
		s.wanted = toSet(wanted)
		for _, n := range wanted {
			if s.inUse != nil {
				s.inUse[n] = true
			}
		}
	})
	if process == nil {
		return s.waitReady(ctx)
	}
	if err := process.Signal(syscall.SIGHUP); err != nil {
		return err
	}
	parseFailed := false
	err := s.waitUntil(ctx, "does not answer to SIGHUP", func() bool {
		all := !slices.ContainsFunc(wanted, func(n uint16) bool { return !s.listing[n] })
		// Wait for a complete reload that started after the SIGHUP. An earlier reload has read an
		// older file.
		if s.process == process && (s.lastReload.serial == before || !s.lastReload.isComplete(all)) {
			return false
		}
		parseFailed = s.process == process && s.lastReload.parseFailed
		s.live = s.listing
		s.forgetRejectedExports()
		return true
	})
	if err == nil && parseFailed {
		err = fmt.Errorf("%w: %s", errUnparsable, s.recentErrors())
	}
	return err
}

// recentErrors returns the severe log lines since the last start or reload.
func (s *server) recentErrors() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.errorLines, "; ")
}

// forgetRejectedExports stops tracking the exports that Ganesha rejected (never listed in its log)
// and that are no longer configured. No client uses them, and Ganesha will never log that it freed
// them.
//
// This is safe once Ganesha has logged that it read a new configuration, because by then it has
// listed the exports of all earlier ones.
func (s *server) forgetRejectedExports() {
	for n := range s.inUse {
		if !s.wanted[n] && !s.everListed[n] {
			delete(s.inUse, n)
		}
	}
}

// checkExportListed returns nil if Ganesha lists the export with ID n, and otherwise the reason.
func (s *server) checkExportListed(n uint16) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.ready && s.live[n]:
		return nil
	case s.failure != nil:
		return fmt.Errorf("%w: %w", cairn.ErrUnavailable, s.failure)
	}
	return fmt.Errorf("%w: %s: %w", errRejected, strings.Join(s.errorLines, "; "), cairn.ErrUnavailable)
}

// waitForExportDrained waits until the exports have no request in progress, or Ganesha has exited.
func (s *server) waitForExportDrained(ctx context.Context, numbers ...uint16) error {
	return s.waitUntil(ctx, "requests in progress", func() bool {
		return s.process == nil || !slices.ContainsFunc(numbers, func(n uint16) bool { return s.inUse[n] })
	})
}

// isInUse reports whether the export may have a request in progress.
func (s *server) isInUse(n uint16) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.process != nil && s.inUse[n]
}

// pid returns the ID of the running process, or 0.
func (s *server) pid() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process == nil {
		return 0
	}
	return s.process.Pid()
}

// kill kills Ganesha and waits for it to exit.
func (s *server) kill(ctx context.Context) error {
	s.mu.Lock()
	process := s.process
	s.mu.Unlock()
	if process == nil {
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- process.Kill() }() // Kill blocks while a disk hangs.
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("ganesha: did not exit after being killed: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
	}
}

func toSet(numbers []uint16) map[uint16]bool {
	return maps.Collect(func(yield func(uint16, bool) bool) {
		for _, n := range numbers {
			if !yield(n, true) {
				return
			}
		}
	})
}
