package node

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime"
	"strconv"
	"sync"
	"time"
)

// Run runs a server until the context ends or it cannot go on. It logs to out, and reads its configuration anew, by read, whenever hangups
// receives. The supervisor hears when it serves, that it lives, and that it ends.
func Run(ctx context.Context, config Config, drivers map[string]OpenPool, out io.Writer, hangups <-chan os.Signal, read func() (Config, error), supervisor Supervisor) error {
	defer runtime.KeepAlive(make([]byte, ballast))
	level := new(slog.LevelVar)
	logger := supervisor.newLogger(config.Log, out, level)
	n, err := Open(ctx, config, drivers, logger)
	if err != nil {
		return err
	}
	n.level = level
	ctx, cancel := context.WithCancel(ctx)
	var beside sync.WaitGroup
	defer beside.Wait()
	defer cancel()
	beside.Go(func() {
		awaitAnnounced(ctx, n.member)
		if ctx.Err() != nil {
			return
		}
		if err := supervisor.tell("READY=1"); err != nil {
			n.logger.Warn("cannot tell the supervisor that the server is ready", "error", err)
		}
	})
	beside.Go(func() { supervisor.keep(ctx, func() { n.member.View() }) })
	context.AfterFunc(ctx, func() { _ = supervisor.tell("STOPPING=1") })
	beside.Go(func() {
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
	return n.Serve(ctx)
}

// ballast is memory that is never touched, but counts for the garbage collector. Without it a server with a small state collects many times
// a second, which takes 14 % of a busy leader's time and 24 % of a follower's.
const ballast = 32 << 20

// Supervisor is who started the server and wants to know how it is, in the words of sd_notify(3). The zero value is nobody.
type Supervisor struct {
	Socket   string        // where it is told; "" is nowhere
	Watchdog time.Duration // it kills a server that has said nothing for so long; 0 is never

	journalStream string // device and inode of the connection to the journal, as "8:1234"
}

// SupervisorOf reads what systemd tells a service by its environment.
func SupervisorOf(getenv func(string) string) Supervisor {
	s := Supervisor{Socket: getenv("NOTIFY_SOCKET"), journalStream: getenv("JOURNAL_STREAM")}
	micros, err := strconv.ParseInt(getenv("WATCHDOG_USEC"), 10, 64)
	if pid := getenv("WATCHDOG_PID"); err == nil && (pid == "" || pid == strconv.Itoa(os.Getpid())) {
		s.Watchdog = time.Duration(micros) * time.Microsecond
	}
	return s
}

func (s Supervisor) tell(state string) error {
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

// keep tells the supervisor that the server lives, until the context ends. alive returns if it does, and must wait for no disk and no other
// node: a restart mends neither.
func (s Supervisor) keep(ctx context.Context, alive func()) {
	if s.Watchdog <= 0 {
		return
	}
	ticker := time.NewTicker(s.Watchdog / 3)
	defer ticker.Stop()
	for {
		alive()
		_ = s.tell("WATCHDOG=1") // the next one may get through
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}
