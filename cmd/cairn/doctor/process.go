package doctor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cairn-storage/cairn/drivers/fence"
)

func bind(ctx context.Context, a address) (io.Closer, error) {
	var l net.ListenConfig
	if a.network == "udp" {
		return l.ListenPacket(ctx, a.network, a.address)
	}
	return l.Listen(ctx, a.network, a.address)
}

// serving reports whether the server of this data directory has the port. What it has over UDP it has over TCP, too.
func serving(a address, dataDir string) bool {
	_, text, _ := net.SplitHostPort(a.address)
	number, err := net.LookupPort(a.network, text)
	if err != nil {
		return false
	}
	pid := running(dataDir)
	if pid == 0 {
		return false
	}
	return slices.ContainsFunc(append(children(pid), pid), func(pid int) bool {
		listens, err := fence.Listens(uint16(number), pid)
		return err == nil && listens
	})
}

// children returns the processes that a process has started, such as smbd.
func children(parent int) (pids []int) {
	paths, _ := filepath.Glob("/proc/[0-9]*/status") // the pattern is valid
	for _, path := range paths {
		status, err := os.ReadFile(path) // fails if the process has exited
		if err == nil && strings.Contains(string(status), fmt.Sprintf("\nPPid:\t%d\n", parent)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(path)))
			pids = append(pids, pid)
		}
	}
	return pids
}

// running is the process that has a data directory open; 0 if there is none. The kernel knows: the server locks the file with its vote.
func running(dataDir string) int {
	var vote syscall.Stat_t
	if syscall.Stat(filepath.Join(dataDir, "raft", "vote.db"), &vote) != nil {
		return 0
	}
	locks, err := os.ReadFile("/proc/locks")
	if err != nil {
		return 0
	}
	for line := range strings.Lines(string(locks)) { // 1: FLOCK  ADVISORY  WRITE 4711 fe:00:131 0 EOF
		fields := strings.Fields(line)
		if len(fields) > 5 && fields[1] == "FLOCK" && strings.HasSuffix(fields[5], fmt.Sprintf(":%d", vote.Ino)) {
			if pid, err := strconv.Atoi(fields[4]); err == nil && pid > 0 {
				return pid
			}
		}
	}
	return 0
}

// LogFile is a path at which the log of the server of this data directory can be read, also if the file was renamed.
func LogFile(dataDir string) (string, error) {
	pid := running(dataDir)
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
