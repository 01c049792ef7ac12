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

// dedicatedPIDFiles matches the PID files of the Ganeshas that serve one mirrored share each.
const dedicatedPIDFiles = "/run/cairn/nfs/*/*/ganesha.pid"

// signalNFS sends a signal to a server's Ganesha and returns its PID, or 0 if none is running. It
// prefers the Ganesha of a mirrored share.
func signalNFS(target *local.Server, signal syscall.Signal) (pid int, err error) {
	files, err := filepath.Glob(dedicatedPIDFiles)
	if err != nil {
		return 0, err
	}
	for _, file := range append(files, filepath.Join(target.DataDir(), "ganesha", "ganesha.pid")) {
		text, err := os.ReadFile(file)
		if errors.Is(err, os.ErrNotExist) {
			continue
		} else if err != nil {
			return 0, fmt.Errorf("ganesha of %s: %w", target.Name, err)
		}
		// Ganesha may be starting, or have exited, and its PID may have been reused.
		if pid, err = strconv.Atoi(strings.TrimSpace(string(text))); err == nil && isGanesha(target, pid) {
			return pid, ignoreNoSuchProcess(syscall.Kill(pid, signal))
		}
	}
	return 0, nil
}

// isGanesha reports whether a process is a Ganesha in the server's network namespace.
func isGanesha(s *local.Server, pid int) bool {
	command, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	its, itsErr := os.Stat(fmt.Sprintf("/proc/%d/ns/net", pid))
	servers, serversErr := os.Stat(filepath.Join("/run/netns", s.Name))
	return errors.Join(err, itsErr, serversErr) == nil && strings.Contains(string(command), "ganesha.pid") && os.SameFile(its, servers)
}

func ignoreNoSuchProcess(err error) error {
	if errors.Is(err, syscall.ESRCH) {
		return nil
	}
	return err
}
