package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/cmd/cairn/internal/process"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/restart"
)

// Run runs a server until ctx is cancelled or a fatal error occurs. It logs to out. On each signal
// from hangups it calls read and reloads the configuration. It sends readiness, watchdog and stop
// notifications to the supervisor. After a requested restart, it returns ErrRestart or replaces the
// process.
func Run(ctx context.Context, config Config, drivers map[string]OpenPool, out io.Writer, hangups <-chan os.Signal, read func() (Config, error), supervisor Supervisor) error {
	var flusherErr error
	if !IsWitness(config) { // A witness has little memory, and serves no I/O.
		defer runtime.KeepAlive(make([]byte, ballast))
		flusherErr = becomeIOFlusher(config)
	}
	level := new(slog.LevelVar)
	logger := supervisor.newLogger(config.Log, out, level)
	command := newCommandReader(config, read)
	key, err := supervisor.waitForKey(ctx, config.DataDir, command, logger)
	if errors.Is(err, context.Canceled) {
		return nil
	}
	config.key = key // Open explains a lock that cannot be read.
	n, err := Open(ctx, config, drivers, logger)
	if err != nil {
		return err
	}
	// A failed start prints only its cause. A server without root never has the capability.
	if flusherErr != nil && os.Geteuid() == 0 {
		logger.Warn("cannot run as an I/O flusher", "error", flusherErr)
	}
	n.level, n.lock.Command = level, command
	err = n.serveUnder(ctx, supervisor, hangups, read)
	if !n.restarts.IsRequested() || ctx.Err() != nil {
		return err
	}
	if err != nil { // The next server recovers as after a crash.
		n.logger.Warn("restart: the stop was not clean", "error", err)
	}
	return supervisor.startAgain()
}

// serveUnder is Serve with reloads, restarts, and notifications to the supervisor.
func (n *Node) serveUnder(ctx context.Context, supervisor Supervisor, hangups <-chan os.Signal, read func() (Config, error)) error {
	serving, stop := n.allowRestart(ctx, supervisor, read)
	defer stop()
	if supervisor.restartsServer { // Otherwise the supervisor must not take a restart for a stop.
		ctx = serving
	}
	defer context.AfterFunc(ctx, func() { _ = supervisor.Notify("STOPPING=1") })()
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel()
	background.Go(func() {
		waitUntilPoolsPublished(ctx, n.member)
		if ctx.Err() != nil {
			return
		}
		if err := supervisor.Notify("READY=1"); err != nil {
			n.logger.Warn("cannot notify the supervisor that the server is ready", "error", err)
		}
	})
	background.Go(func() { supervisor.runWatchdog(ctx, func() { n.member.View() }) })
	background.Go(func() {
		for {
			select {
			case <-hangups:
			case <-ctx.Done():
				return
			}
			n.audit.Reopen()
			if next, err := read(); err != nil {
				n.logger.Error("configuration was not reloaded; the server continues with the old one", "error", err)
			} else {
				n.Reload(next)
			}
		}
	})
	return n.Serve(serving)
}

// ballast is the size of an unused allocation that makes the garbage collector run less often.
// Without it, a server with a small state collects many times a second, which takes 14% of a busy
// leader's time and 24% of a follower's.
const ballast = 32 << 20

// Supervisor is the service manager that started the server and receives sd_notify(3) messages. The
// zero value means that there is none.
type Supervisor struct {
	Socket string // path of the notification socket; "" disables notifications
	// the supervisor kills the server after this long without a notification; 0 disables the
	// watchdog
	Watchdog time.Duration

	journalStream string // device and inode of the connection to the journal, as "8:1234"

	program        *restart.Program // nil if the server cannot restart itself
	restartsServer bool             // whether the supervisor starts the server again after ErrRestart
}

// SupervisorFromEnv reads the supervisor's settings from the environment variables that systemd
// sets.
func SupervisorFromEnv(getenv func(string) string) Supervisor {
	s := Supervisor{Socket: getenv("NOTIFY_SOCKET"), journalStream: getenv("JOURNAL_STREAM"), restartsServer: getenv("CAIRN_RESTART") == "exit"}
	micros, err := strconv.ParseInt(getenv("WATCHDOG_USEC"), 10, 64)
	if pid := getenv("WATCHDOG_PID"); err == nil && (pid == "" || pid == strconv.Itoa(os.Getpid())) {
		s.Watchdog = time.Duration(micros) * time.Microsecond
	}
	return s
}

// Notify sends a message of sd_notify(3), if there is a supervisor.
func (s Supervisor) Notify(state string) error {
	if s.Socket == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: s.Socket, Net: "unixgram"})
	if err != nil {
		return fmt.Errorf("supervisor: %w", err)
	}
	defer conn.Close()
	if err := conn.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
		return fmt.Errorf("supervisor: %w", err)
	}
	if _, err := conn.Write([]byte(state)); err != nil {
		return fmt.Errorf("supervisor: %w", err)
	}
	return nil
}

// runWatchdog sends watchdog notifications until ctx is cancelled. Before each one it calls the
// probe function, which must block if the server hangs. The probe must not wait for a disk or
// another node, because restarting the server would not fix those.
func (s Supervisor) runWatchdog(ctx context.Context, probe func()) {
	if s.Watchdog <= 0 {
		return
	}
	ticker := time.NewTicker(s.Watchdog / 3)
	defer ticker.Stop()
	for {
		probe()
		_ = s.Notify("WATCHDOG=1") // On failure, the next notification may succeed.
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// becomeIOFlusher protects the volumes that this node both serves and uses. It must precede the
// opening of pools, which test whether quotas limit this process.
func becomeIOFlusher(config Config) error {
	return errors.Join(process.SetIOFlusher(), process.DropResourceCapability(runsResize2fs(config)))
}

func runsResize2fs(config Config) bool {
	config, _ = config.WithAddedPools() // Open reports the error.
	return slices.ContainsFunc(config.Pools, func(p PoolConfig) bool { return p.LVM != nil && p.LVM.FileSystem != "" })
}
