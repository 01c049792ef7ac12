package directory

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const pollInterval = 10 * time.Millisecond

// daemon supervises winbindd or nslcd. The zero value runs nothing.
type daemon struct {
	config string // the configuration that the daemon was started with
	ready  bool
	cancel context.CancelFunc
	done   chan struct{}
}

// runs reports whether the daemon has started with this configuration.
func (d *daemon) runs(config string) bool { return d.ready && d.config == config }

// start runs a stopped daemon until stop, and waits until it accepts connections on its socket.
func (d *daemon) start(ctx context.Context, logger *slog.Logger, config, socket, name string, args ...string) error {
	if _, err := tool.Find(name); errors.Is(err, cairn.ErrNotSupported) {
		return notInstalled(name)
	}
	running, cancel := context.WithCancel(context.Background())
	done, exited := make(chan struct{}), make(chan error, 1)
	*d = daemon{config: config, cancel: cancel, done: done}
	go func() {
		defer close(done)
		run := func(ctx context.Context) error { return runDaemon(ctx, logger, name, args) }
		tool.Supervise(running, time.Second, run, func(err error, pause time.Duration) {
			logger.Error("directory: "+name+" exited; users cannot log in until it restarts", "error", err, "restart_in", pause)
			select {
			case exited <- err:
			default:
			}
		})
	}()
	if err := waitForSocket(ctx, socket, exited); err != nil {
		d.stop()
		return failf(cairn.ErrUnavailable, "%s has not started: %v", name, err)
	}
	d.ready = true
	return nil
}

func runDaemon(ctx context.Context, logger *slog.Logger, name string, args []string) error {
	last := ""
	log := &tool.Lines{Each: func(line string) {
		logger.Debug("directory: " + name + ": " + line)
		last = cmp.Or(summarize(line, ""), last)
	}}
	process, err := tool.Start(tool.Spec{Name: name, Args: args, Stdout: log, Stderr: log, OwnGroup: true})
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = process.Kill() })()
	err = cmp.Or(process.Wait(), errors.New("exit 0"))
	return failf(err, "%v: %s", err, last)
}

func waitForSocket(ctx context.Context, socket string, exited <-chan error) error {
	ctx, cancel := context.WithTimeout(ctx, toolTimeout)
	defer cancel()
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		if conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket); err == nil {
			return conn.Close()
		}
		select {
		case <-ticker.C:
		case err := <-exited:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// stop kills the daemon, if it runs, and waits for it to exit.
func (d *daemon) stop() {
	if d.cancel != nil {
		d.cancel()
		<-d.done
	}
	*d = daemon{}
}
