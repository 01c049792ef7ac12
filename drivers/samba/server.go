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
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// maxStart is how long a start may take until it counts as hung.
	maxStart = time.Minute
	// lastWords is how many lines are kept for the error of an smbd that has ended.
	lastWords = 3
)

// server is the smbd that listens, which starts a process for each client. One goroutine starts it and starts it again.
type server struct {
	binary, dir string
	cluster     string
	port        uint16
	logger      *slog.Logger

	mu      sync.Mutex
	changed chan struct{} // closed at every change of what follows
	process *tool.Process
	group   int  // of its processes; 0 when the last one has ended
	heeds   bool // signals: before, they would end it
	ready   bool
	failure error // why it does not run; nil before the first start and while it runs
	words   []string
}

// run keeps smbd running until ctx ends.
func (s *server) run(ctx context.Context) {
	tool.Keep(ctx, time.Second, s.once, func(err error, pause time.Duration) {
		s.logger.Error("samba: has ended; its shares are not served until it runs again", "error", err, "restart_in", pause)
	})
}

// once runs smbd to its end, and returns why it has ended. Its clients' processes end with it.
func (s *server) once(ctx context.Context) error {
	if err := complete(ctx, s.binary); err != nil {
		return s.ended(err)
	}
	if err := fence.Foreign(s.port, func() int { return 0 }); err != nil {
		return s.ended(err)
	}
	if err := s.clear(); err != nil {
		return s.ended(err)
	}
	s.update(func() { s.words = nil })
	log := &tool.Lines{Each: s.read}
	process, err := tool.Start(tool.Spec{
		Name: s.binary,
		Args: []string{"--foreground", "--no-process-group", "--debug-stdout", "--configfile=" + filepath.Join(s.dir, configFile)},
		Env: []string{
			"LD_PRELOAD=" + nssWrapper, "NSS_WRAPPER_PASSWD=" + filepath.Join(s.dir, "passwd"), "NSS_WRAPPER_GROUP=" + filepath.Join(s.dir, "group"),
		},
		Stdout: log, Stderr: log, OwnGroup: true,
	})
	if err != nil {
		return s.ended(err)
	}
	s.update(func() { s.process, s.group = process, process.Pid() })
	stop := context.AfterFunc(ctx, func() { _ = process.Kill() })
	defer stop()
	starting, started := context.WithTimeout(ctx, maxStart)
	defer started()
	if err := s.listens(starting, process); err != nil {
		_ = process.Kill() // its end says the rest
	}
	err = process.Wait()
	if err == nil {
		err = errors.New("exit 0")
	}
	err = s.ended(err)
	// What hangs with a disk might write later, in the time of another one. Close tries again.
	if killAll(ctx, s.dir, process.Pid()) == nil {
		s.update(func() { s.group = 0 })
	}
	return err
}

// clear gives smbd a fresh memory: locks and open files of before are those of another time, in which another node may have been the writer.
func (s *server) clear() error {
	for _, name := range []string{"private", "lock", "state", "cache", "pid", "ncalrpc", sessionsDir} {
		path := filepath.Join(s.dir, name)
		if err := errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o755)); err != nil {
			return err
		}
	}
	private := filepath.Join(s.dir, "private")
	// Samba takes the identifier over from there (source3/passdb/machine_sid.c).
	return errors.Join(os.Chmod(private, 0o700), os.WriteFile(filepath.Join(private, "MACHINE.SID"), []byte(domainSID(s.cluster)+"\n"), 0o600))
}

// listens waits until smbd does.
func (s *server) listens(ctx context.Context, process *tool.Process) error {
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	for {
		listens, err := fence.Listens(s.port, process.Pid())
		if err != nil {
			return err
		}
		if listens && answers(ctx, s.port) { // it listens for IPv6 first
			s.update(func() { s.heeds = true })
			if err := s.reload(); err != nil { // of what was written while it started
				return err
			}
			s.update(func() { s.ready, s.failure = true, nil })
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

func answers(ctx context.Context, port uint16) bool {
	connection, err := (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(int(port))))
	return err == nil && connection.Close() == nil
}

func (s *server) ended(err error) error {
	s.update(func() {
		s.failure = fmt.Errorf("samba is not running: %w", err)
		if len(s.words) > 0 {
			s.failure = fmt.Errorf("%w: %s", s.failure, strings.Join(s.words, "; "))
		}
		err = s.failure
		s.process, s.heeds, s.ready = nil, false, false
	})
	return err
}

// read takes one line of the log. With the level of Samba's default, all but the greeting are complaints.
func (s *server) read(text string) {
	text = strings.TrimSpace(text)
	if text == "" || strings.HasPrefix(text, "[") { // time and place in the source of the next line
		return
	}
	s.logger.Debug("samba: " + text)
	s.update(func() {
		s.words = append(s.words, text)
		s.words = s.words[max(0, len(s.words)-lastWords):]
	})
}

// update changes the state and wakes those who wait.
func (s *server) update(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// up waits for a start that is under way. cairn.ErrUnavailable if smbd does not run.
func (s *server) up(ctx context.Context) error {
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

// pids are the smbd that runs, 0 if none does, and the group of all processes that there may be of it.
func (s *server) pids() (smbd, group int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process != nil {
		smbd = s.process.Pid()
	}
	return smbd, s.group
}

// reload has every smbd read its configuration before its next request: it looks at signals first. One that starts does so when it is ready.
func (s *server) reload() error {
	s.mu.Lock()
	heeds, group := s.heeds, s.group
	s.mu.Unlock()
	if !heeds {
		return nil
	}
	pids, err := members(group, "smbd")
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
