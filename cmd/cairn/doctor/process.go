package doctor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

func bindAddress(ctx context.Context, a address) (io.Closer, error) {
	var l net.ListenConfig
	if a.network == "udp" {
		return l.ListenPacket(ctx, a.network, a.address)
	}
	return l.Listen(ctx, a.network, a.address)
}

// isBoundByServer reports whether the Cairn server that uses dataDir, or one of its child
// processes, listens on the port. Checking TCP is enough, because the server binds each of its UDP
// ports over TCP too.
func isBoundByServer(a address, dataDir string) bool {
	_, text, _ := net.SplitHostPort(a.address)
	number, err := net.LookupPort(a.network, text)
	if err != nil {
		return false
	}
	pid := findServerPID(dataDir)
	if pid == 0 {
		return false
	}
	return slices.ContainsFunc(append(childPIDs(pid), pid), func(pid int) bool {
		listens, err := fence.Listens(uint16(number), pid)
		// Only root can inspect a server that has disabled core dumps. A witness checks itself
		// without root before a restart, and has a user of its own.
		return listens || errors.Is(err, fs.ErrPermission) && !hasListenerOfOtherUser(uint16(number), os.Geteuid())
	})
}

// hasListenerOfOtherUser is false if the kernel cannot list the sockets.
func hasListenerOfOtherUser(port uint16, uid int) bool {
	listeners, _ := rawnet.ListListeners()
	return slices.ContainsFunc(listeners, func(s rawnet.Socket) bool { return s.Local.Port() == port && int(s.UID) != uid })
}

// childPIDs returns the IDs of a process's children, such as smbd.
func childPIDs(parent int) (pids []int) {
	paths, _ := filepath.Glob("/proc/[0-9]*/status") // The pattern is valid, so Glob cannot fail.
	for _, path := range paths {
		status, err := os.ReadFile(path) // Fails if the process has exited.
		if err == nil && strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", parent)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			pids = append(pids, pid)
		}
	}
	return pids
}

// findServerPID returns the ID of the server process that uses a data directory, or 0 if there is
// none. It searches /proc/locks for the server's lock on the Raft vote file.
func findServerPID(dataDir string) int {
	var vote syscall.Stat_t
	if syscall.Stat(filepath.Join(dataDir, "raft", "vote.db"), &vote) != nil {
		return 0
	}
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(locks)) { // Example: 1: FLOCK  ADVISORY  WRITE 4711 fe:00:131 0 EOF
		fields := strings.Fields(line)
		if len(fields) > 5 && fields[1] == "FLOCK" && strings.HasSuffix(fields[5], fmt.Sprintf(":%d", vote.Ino)) {
			if pid, err := strconv.Atoi(fields[4]); err == nil && pid > 0 {
				return pid
			}
		}
	}
	return 0
}

// LogFile returns a path to the log of the server that uses dataDir. The path works even if the log
// file was renamed.
func LogFile(dataDir string) (string, error) {
	pid := findServerPID(dataDir)
	if pid == 0 {
		return "", errors.New("log: the server is not running here, or belongs to another user; give its file with --log")
	}
	path := filepath.Join("/proc", strconv.Itoa(pid), "fd", "2")
	info, err := os.Stat(path)
	if err != nil {
		return "", fmt.Errorf("log: %w", err)
	}
	if !info.Mode().IsRegular() {
		return "", errors.New("log: does not go to a file; with systemd, see: journalctl -u cairn")
	}
	return path, nil
}
