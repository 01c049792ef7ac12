package unlock

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
)

const (
	firstPause, maxPause = time.Second, 10 * time.Second
	// logInterval is how often a waiting server repeats an unchanged cause.
	logInterval = 5 * time.Minute
	// socketName is in the identity directory, which only the server's user can enter. It exists while
	// the server waits.
	socketName      = "unlock.sock"
	handoverTimeout = 5 * time.Second
	accepted        = "ok"
)

// Waiter gets the key for a starting server.
type Waiter struct {
	DataDir string
	Command func() Command // called for each attempt, so that a corrected command needs no restart
	Waiting func(cause error)
	Logger  *slog.Logger
}

// Wait returns the key when the command has opened the lock, or when Hand has delivered the key. It
// returns nil for a directory that is not locked.
func (w *Waiter) Wait(ctx context.Context) (identity.Key, error) {
	lock, err := identity.ReadLock(w.DataDir)
	if lock == nil {
		return nil, err
	}
	key, cause := w.Command().Open(ctx, lock)
	if cause == nil || ctx.Err() != nil {
		return key, ctx.Err()
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	keys := make(chan identity.Key, 2)
	running.Go(func() { w.retry(ctx, lock, cause, keys) })
	running.Go(func() {
		// A full disk can prevent the socket, so the server keeps trying.
		for {
			err := w.receive(ctx, lock, keys)
			if err == nil || ctx.Err() != nil {
				return
			}
			w.Logger.Error("cannot accept the recovery passphrase", "error", err)
			if !sleep(ctx, maxPause) {
				return
			}
		}
	})
	select {
	case key := <-keys:
		return key, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (w *Waiter) retry(ctx context.Context, lock *identity.Lock, cause error, keys chan<- identity.Key) {
	var logged string
	var loggedAt time.Time
	for pause := firstPause; ctx.Err() == nil; pause = min(2*pause, maxPause) {
		if cause.Error() != logged || time.Since(loggedAt) > logInterval {
			w.Logger.Error("the data directory is locked; waiting for unlock_command to work, or for the recovery passphrase", "error", cause)
			logged, loggedAt = cause.Error(), time.Now()
		}
		if w.Waiting(cause); !sleep(ctx, pause) {
			return
		}
		var key identity.Key
		if key, cause = w.Command().Open(ctx, lock); cause == nil {
			w.Logger.Info("unlock_command has unlocked the data directory")
			keys <- key
			return
		}
	}
}

func sleep(ctx context.Context, pause time.Duration) (isComplete bool) {
	select {
	case <-time.After(pause):
		return true
	case <-ctx.Done():
		return false
	}
}

// receive serves the socket until a client has sent the right key.
func (w *Waiter) receive(ctx context.Context, lock *identity.Lock, keys chan<- identity.Key) error {
	return withSocketPath(w.DataDir, func(path string) error {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		listener, err := net.Listen("unix", path)
		if err != nil {
			return err
		}
		// The second Close waits for the first, which needs the path to remove the socket.
		defer listener.Close()
		defer context.AfterFunc(ctx, func() { listener.Close() })()
		for {
			conn, err := listener.Accept()
			if err != nil {
				return err
			}
			if key := readKey(conn, lock); key != nil {
				w.Logger.Warn("the recovery passphrase has unlocked the data directory")
				keys <- key
				return nil
			}
		}
	})
}

// readKey returns nil unless the client sends the lock's key. The client reports a failure.
func readKey(conn net.Conn, lock *identity.Lock) identity.Key {
	defer conn.Close()
	key := make(identity.Key, identity.KeyBytes)
	if conn.SetDeadline(time.Now().Add(handoverTimeout)) != nil {
		return nil
	}
	if _, err := io.ReadFull(conn, key); err != nil || !lock.Accepts(key) {
		return nil
	}
	_, _ = io.WriteString(conn, accepted) // The key is right even if the client has gone.
	return key
}

// withSocketPath passes a short path of the socket, because an address has at most 107 bytes.
func withSocketPath(dataDir string, use func(path string) error) error {
	dir, err := os.Open(filepath.Join(dataDir, "identity"))
	if err != nil {
		return err
	}
	defer dir.Close()
	return use(fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), socketName))
}

// Hand gives a key to the server that waits for it. It calls key only if a server waits, and sends
// the key instead of the passphrase, which would open every node.
func Hand(dataDir string, key func() (identity.Key, error)) error {
	if err := send(dataDir, nil); err != nil {
		return err
	}
	data, err := key()
	if err != nil {
		return err
	}
	return send(dataDir, data)
}

// send only connects if key is nil.
func send(dataDir string, key identity.Key) error {
	err := withSocketPath(dataDir, func(path string) error {
		conn, err := net.DialTimeout("unix", path, handoverTimeout)
		if err != nil {
			return err
		}
		defer conn.Close()
		if err := conn.SetDeadline(time.Now().Add(2 * handoverTimeout)); err != nil || key == nil {
			return err
		}
		if _, err := conn.Write(key); err != nil {
			return err
		}
		response, err := io.ReadAll(io.LimitReader(conn, int64(len(accepted))))
		if err == nil && string(response) != accepted {
			err = fmt.Errorf("the server has rejected the key: %w", cairn.ErrDenied)
		}
		return err
	})
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("data directory %s: no server waits for its key; if the server does not run, start it, and repeat this command when it reports that it waits: %w", dataDir, cairn.ErrPrecondition)
	}
	if err != nil {
		return fmt.Errorf("data directory %s: %w", dataDir, err)
	}
	return nil
}
