package fault

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn/chaos/local"
)

// killNFS kills a server's Ganesha. It is not an error if none is running, because the server
// restarts Ganesha with increasing backoff.
func killNFS(_ context.Context, _ *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	_, err := signalNFS(target, syscall.SIGKILL)
	return noopHeal, err
}

// pauseNFS suspends a server's Ganesha with SIGSTOP until the fault is healed.
func pauseNFS(_ context.Context, _ *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	pid, err := signalNFS(target, syscall.SIGSTOP)
	return func(context.Context) error {
		if pid == 0 || !isGanesha(target, pid) {
			return nil // Ganesha has already exited.
		}
		return ignoreNoSuchProcess(syscall.Kill(pid, syscall.SIGCONT))
	}, err
}

// NFSRestart names the fault after which the file handles of NFS clients must still be valid.
const NFSRestart = "nfs-restart"

func restartUnderNFS(_ context.Context, _ *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	return noopHeal, errors.Join(target.Kill(), target.Start())
}

// takeNFSPort kills a server's Ganesha, if it runs, and listens on its port before it restarts.
func takeNFSPort(ctx context.Context, w *World, target *local.Server, _ *rand.Rand) (Heal, error) {
	var listener net.Listener
	if err := local.Await(ctx, "the NFS port of "+target.Name, func(context.Context) (_ bool, err error) {
		if _, err = signalNFS(target, syscall.SIGKILL); err == nil {
			listener, err = w.Network.Listen(target.Name, target.NFSAddress())
		}
		return err == nil, err
	}); err != nil {
		return nil, err
	}
	return func(context.Context) error { return listener.Close() }, nil
}

// signalNFS sends a signal to a server's Ganesha and returns its PID, or 0 if none is running.
func signalNFS(target *local.Server, signal syscall.Signal) (pid int, err error) {
	text, err := os.ReadFile(filepath.Join(target.DataDir(), "ganesha", "ganesha.pid"))
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, fmt.Errorf("ganesha of %s: %w", target.Name, err)
	}
	pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || !isGanesha(target, pid) {
		return 0, nil // Ganesha is starting, or has exited and its PID may have been reused.
	}
	return pid, ignoreNoSuchProcess(syscall.Kill(pid, signal))
}

// isGanesha reports whether a process is that server's Ganesha.
func isGanesha(s *local.Server, pid int) bool {
	command, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return err == nil && strings.Contains(string(command), filepath.Join(s.DataDir(), "ganesha"))
}

func ignoreNoSuchProcess(err error) error {
	if errors.Is(err, syscall.ESRCH) {
		return nil
	}
	return err
}
