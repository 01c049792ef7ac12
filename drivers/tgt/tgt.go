// Package tgt serves volumes over iSCSI with a tgtd (github.com/fujita/tgt) that Cairn starts and supervises. It needs no module of the kernel.
//
// The tgtd has a control socket of its own, in the node's data directory. Another one on the machine, that of the package's service for
// example, is never spoken to.
//
// The package does not know which volumes are served to whom: iscsi.Exporter does.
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
	// firstPause is how long a tgtd that has ended is waited with first.
	firstPause = 500 * time.Millisecond
	// maxStart is how long a start may take until it counts as hung.
	maxStart = 30 * time.Second
	// askEvery is how often a tgtd that runs is asked whether it does.
	askEvery = 10 * time.Second
	// lastWords is how many lines of its log are kept for the error of a tgtd that has ended.
	lastWords = 3
)

// Config says how tgtd runs.
type Config struct {
	Binary string // tgtd
	// StateDir is for the control socket; it is made.
	StateDir string
	// Listen are the addresses for hosts.
	Listen []netip.AddrPort
	Logger *slog.Logger
}

// Server implements iscsi.Server. From the first door until Close one goroutine keeps tgtd running, with all doors that are open.
type Server struct {
	config  Config
	running context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup

	mu      sync.Mutex
	changed chan struct{} // closed at every change of what follows
	started bool
	// wanted is what the next tgtd begins with.
	wanted  map[string]iscsi.Door
	daemon  *daemon // that serves all of it; nil while none does
	process *tool.Process
	failure error // why none runs; nil before the first start, and while one starts
	words   []string
}

var (
	_ iscsi.Server = (*Server)(nil)
	_ iscsi.Pauser = (*Server)(nil)
)

// New returns a server that does not run yet. Errors: cairn.ErrInvalid for a config, and those of the state directory.
func New(config Config) (*Server, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(config.StateDir, 0o700); err != nil {
		return nil, fmt.Errorf("tgt: state directory: %w", err)
	}
	config.Binary = cmp.Or(config.Binary, "tgtd")
	s := &Server{config: config, changed: make(chan struct{}), wanted: make(map[string]iscsi.Door)}
	s.running, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// Validate returns cairn.ErrInvalid for a configuration that New rejects.
func (c Config) Validate() error {
	if len(c.Listen) == 0 {
		return fmt.Errorf("tgt: no address to listen on: %w", cairn.ErrInvalid)
	}
	if most := 90; len(c.StateDir) > most { // a socket's name has 107 bytes
		return fmt.Errorf("tgt: state directory %s: has more than %d bytes: %w", c.StateDir, most, cairn.ErrInvalid)
	}
	return nil
}

// Close ends tgtd, and returns when it has ended.
func (s *Server) Close() error {
	s.update(func() { s.started = true }) // or an Open that comes late would start one
	s.cancel()
	s.wg.Wait()
	return nil
}

// PID is the tgtd that runs for this server, 0 if none does.
func (s *Server) PID() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.process == nil {
		return 0
	}
	return s.process.Pid()
}

// Open implements iscsi.Server. cairn.ErrUnavailable, with what tgtd says, if it does not run.
func (s *Server) Open(ctx context.Context, door iscsi.Door) error {
	if !plain(door.Root) {
		return fmt.Errorf("tgtd cannot use a path with a comma or a line break: %q: %w", door.Root, cairn.ErrNotSupported)
	}
	s.update(func() {
		delete(s.wanted, door.Name) // a host that is to go would come back with the next tgtd
		if !s.started {
			s.started = true
			s.wg.Go(s.run)
		}
	})
	daemon, err := s.up(ctx)
	if err != nil {
		return err
	}
	if err := daemon.open(ctx, door); err != nil {
		return err
	}
	ended := false
	s.update(func() {
		if ended = s.daemon != daemon; !ended {
			s.wanted[door.Name] = door
		}
	})
	if ended {
		return fmt.Errorf("tgtd has ended in the meantime: %w", cairn.ErrUnavailable)
	}
	return nil
}

// plain reports whether tgtd reads the path as one value.
func plain(path string) bool { return !strings.ContainsAny(path, ",\n\x00") }

// Shut implements iscsi.Server. A tgtd that does not run serves nobody.
func (s *Server) Shut(ctx context.Context, name string) error {
	return s.withdraw(ctx, name, func(d *daemon) error { return d.shut(ctx, name) })
}

// Pause implements iscsi.Pauser.
func (s *Server) Pause(ctx context.Context, name string) error {
	return s.withdraw(ctx, name, func(d *daemon) error {
		t := d.find(name)
		if t == nil || !t.hasDisk {
			return d.shut(ctx, name)
		}
		_, err := d.pause(ctx, t)
		return err
	})
}

// withdraw keeps the next tgtd from serving a target, and calls stop if one is running.
func (s *Server) withdraw(ctx context.Context, name string, stop func(*daemon) error) error {
	s.update(func() { delete(s.wanted, name) })
	daemon, err := s.up(ctx)
	switch {
	case errors.Is(err, cairn.ErrUnavailable):
		return nil
	case err != nil:
		return err
	}
	return stop(daemon)
}

// update changes the state and wakes those who wait.
func (s *Server) update(do func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do()
	close(s.changed)
	s.changed = make(chan struct{})
}

// up waits for a start that is under way. cairn.ErrUnavailable if tgtd does not run.
func (s *Server) up(ctx context.Context) (*daemon, error) {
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

// run keeps tgtd running until the server is closed.
func (s *Server) run() {
	tool.Keep(s.running, firstPause, s.attempt, func(err error, pause time.Duration) {
		s.config.Logger.Error("tgtd has ended; volumes over iSCSI are not served until it runs again", "error", err, "restart_in", pause)
	})
}

// attempt runs tgtd to its end, and keeps why it has ended for those who ask.
func (s *Server) attempt(ctx context.Context) error {
	s.update(func() { s.failure = nil })
	err := fmt.Errorf("tgtd is not running: %w", s.once(ctx))
	s.update(func() {
		if len(s.words) > 0 {
			err = fmt.Errorf("%w: %s", err, strings.Join(s.words, "; "))
		}
		s.failure = err
	})
	return err
}

// once runs tgtd to its end and returns why it has ended.
func (s *Server) once(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.update(func() { s.words = nil })
	var portals []string
	for _, at := range s.config.Listen {
		portals = append(portals, "portal="+at.String())
	}
	socket, log := filepath.Join(s.config.StateDir, "control"), &tool.Lines{Each: s.heard}
	process, err := tool.Start(tool.Spec{
		Name: s.config.Binary, Args: []string{"-f", "-C", controlPort, "--iscsi", strings.Join(portals, ",")}, Env: []string{"TGT_IPC_SOCKET=" + socket},
		Stdout: log, Stderr: log, OwnGroup: true,
	})
	if err != nil {
		return err
	}
	s.update(func() { s.process = process })
	stop := context.AfterFunc(ctx, func() { _ = process.Kill() })
	defer stop()
	var serving sync.WaitGroup
	killed := ""
	serving.Go(func() { killed = s.serve(ctx, process, newDaemon(control(socket+"."+controlPort), s.config)) })
	err = process.Wait()
	cancel()
	serving.Wait()
	s.update(func() { s.process, s.daemon = nil, nil })
	switch {
	case killed != "":
		return errors.New(killed)
	case err == nil:
		return errors.New("exit 0")
	}
	return err
}

// controlPort is a number that only tells the sockets of one directory apart.
const controlPort = "1"

// serve opens what is wanted with a tgtd that has just begun, and then asks it from time to time. One that does not answer is
// killed, and why is returned.
func (s *Server) serve(ctx context.Context, process *tool.Process, d *daemon) (killed string) {
	err := s.begin(ctx, d)
	for err == nil {
		timer := time.NewTimer(askEvery)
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

func (s *Server) begin(ctx context.Context, d *daemon) error {
	ctx, cancel := context.WithTimeout(ctx, maxStart)
	defer cancel()
	if err := d.listens(ctx); err != nil {
		return err
	}
	for {
		s.mu.Lock()
		var next *iscsi.Door
		for name, door := range s.wanted {
			if !d.tried(name) {
				next = &door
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
		if err := d.open(ctx, *next); err != nil {
			s.config.Logger.Error("a volume is not served again by tgtd", "target", next.Name, "error", err) // the others are
		}
	}
}

// heard takes one line of the log.
func (s *Server) heard(text string) {
	if strings.Contains(text, "io error") {
		s.config.Logger.Warn(text) // hosts get an error, too
	} else {
		s.config.Logger.Debug(text)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.words = append(s.words, text)
	s.words = slices.Clone(s.words[max(0, len(s.words)-lastWords):])
}
