package samba

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
)

// Subdirectories of smbd's runtime directory. admissionDir holds a marker file for each share,
// which must exist for a client to connect. sessionsDir holds a record for each process that has
// admitted a client, named after the marker file and the PID.
const (
	admissionDir = "doors"
	sessionsDir  = "sessions"
)

// preexecScript runs before Samba connects a client to a share, and gets the PID of the serving
// process. It first records that PID and then checks that the admission file exists. So after
// removing an admission file, the exporter finds every process that was admitted by it. Finally,
// the script compares the process's start time with revokedFile.
const (
	preexecFile   = "enter"
	preexecScript = `dir=${0%/*}
: > "$dir/` + sessionsDir + `/$1.$2" && test -e "$dir/` + admissionDir + `/$1" || exit 1
pid=$2 user=$3
read -r stat < "/proc/$pid/stat" || exit 1
set -- ${stat##*) }
while read -r name at; do
	if { [ "$name" = "$user" ] || [ "$name" = ` + allAccounts + ` ]; } && [ "${20}" -lt "$at" ]; then
		kill "$pid"
		exit 1
	fi
done < "$dir/` + revokedFile + `"
`
)

// A client's process first gets SIGTERM, so that the client can reclaim its open files (durable
// handles). It gets SIGKILL after termGracePeriod, because a disk may hang. The exporter checks for
// its exit every pollInterval.
const (
	termGracePeriod = time.Second
	pollInterval    = 5 * time.Millisecond
)

// listSessionPIDs returns the live smbd processes of the process group that serve clients. A
// non-empty admission selects the clients that connected under one version of a share's settings.
// It also removes the records of exited processes.
func listSessionPIDs(dir, admission string, group int) (pids []int, err error) {
	notes, err := os.ReadDir(filepath.Join(dir, sessionsDir))
	if err != nil {
		return nil, err
	}
	for _, note := range notes {
		admittedBy, number, _ := strings.Cut(note.Name(), ".")
		if admission != "" && admittedBy != admission {
			continue
		}
		pid, err := strconv.Atoi(number)
		if err != nil {
			return nil, fmt.Errorf("sessions: %q: %w", note.Name(), cairn.ErrCorrupt)
		}
		alive, err := isAliveInGroup(pid, group)
		if err != nil {
			return nil, err
		}
		if alive {
			pids = append(pids, pid)
			continue
		}
		if err := os.Remove(filepath.Join(dir, sessionsDir, note.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return pids, nil
}

// terminateSessions terminates the smbd processes whose clients connected under revoked settings,
// and waits until they have exited. The admission parameter identifies those settings.
func terminateSessions(ctx context.Context, dir, admission string, group int) error {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	signaled, start := make(map[int]syscall.Signal), time.Now()
	for {
		pids, err := listSessionPIDs(dir, admission, group)
		if err != nil || len(pids) == 0 {
			return err
		}
		signal := syscall.SIGTERM
		if time.Since(start) > termGracePeriod {
			signal = syscall.SIGKILL
		}
		for _, pid := range pids {
			if signaled[pid] == signal {
				continue
			}
			if err := syscall.Kill(pid, signal); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("process %d of smbd: signal %v: %w", pid, signal, err)
			}
			signaled[pid] = signal
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("smbd: requests in progress: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// unmountSnapshot unmounts a snapshot, and kills the client processes that have a file open in it.
func unmountSnapshot(ctx context.Context, point string, group int) error {
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, termGracePeriod)
		err := removeBindMount(attemptCtx, point)
		cancel()
		if err == nil || ctx.Err() != nil || !errors.Is(err, cairn.ErrTimeout) {
			return err
		}
		pids, err := listGroupProcesses(group, "smbd")
		if err != nil {
			return err
		}
		for _, pid := range pids {
			if open, err := hasOpenFilesUnder(pid, group, point); err != nil {
				return err
			} else if !open {
				continue
			}
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("process %d of smbd: kill: %w", pid, err)
			}
		}
	}
}

// hasOpenFilesUnder reports whether a process has an open file or its working directory under dir.
// It returns false for a process that has exited.
func hasOpenFilesUnder(pid, group int, dir string) (bool, error) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, link := range append(links, fmt.Sprintf("/proc/%d/cwd", pid)) {
		at, err := os.Readlink(link)
		// Reading the /proc links of a process that has just exited also fails with a permission
		// error.
		if errors.Is(err, fs.ErrPermission) {
			if alive, failed := isAliveInGroup(pid, group); !alive {
				return false, failed
			}
			return false, fmt.Errorf("process %d of smbd: %w; give the server the capability CAP_SYS_PTRACE", pid, err)
		}
		if err == nil && (at == dir || strings.HasPrefix(at, dir+"/")) {
			return true, nil
		}
	}
	return false, nil
}

// isAliveInGroup reports whether pid is a live member of the process group. Zombies do not count.
func isAliveInGroup(pid, group int) (bool, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	// The parenthesized command name may contain any character (proc_pid_stat(5)).
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	const state, processGroup = 0, 2
	if len(fields) <= processGroup {
		return false, fmt.Errorf("process %d: state %q: %w", pid, text, cairn.ErrCorrupt)
	}
	return fields[state] != "Z" && fields[state] != "X" && fields[processGroup] == strconv.Itoa(group), nil
}

// killSambaProcesses kills the process group, and all processes that use the smb.conf in dir, and
// waits until they have exited. The latter are helpers that smbd starts in separate groups and that
// would outlive it.
func killSambaProcesses(ctx context.Context, dir string, group int) error {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		// The list is empty if the process group ID is unknown (0).
		left, err := listGroupProcesses(group, "")
		if err != nil {
			return err
		}
		helpers, err := listProcessesUsingConfig(dir)
		if err != nil {
			return err
		}
		if left = append(left, helpers...); len(left) == 0 {
			return nil
		}
		for _, pid := range left {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("process %d of samba: kill: %w", pid, err)
			}
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("samba: processes have not exited after SIGKILL: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// listProcessesUsingConfig returns the processes whose command line names the smb.conf in dir.
func listProcessesUsingConfig(dir string) (pids []int, err error) {
	commands, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return nil, err
	}
	for _, path := range commands {
		// The command line is empty for a process that has exited.
		command, err := os.ReadFile(path)
		if err != nil || !strings.Contains(string(command), "="+filepath.Join(dir, configFile)) {
			continue
		}
		pid, err := strconv.Atoi(filepath.Base(filepath.Dir(path)))
		if err != nil {
			return nil, err
		}
		pids = append(pids, pid)
	}
	return pids, nil
}

// listGroupProcesses returns the live processes of a group whose command name starts with name.
func listGroupProcesses(group int, name string) (pids []int, err error) {
	if group == 0 { // Group 0 holds kernel threads and processes of other containers.
		return nil, nil
	}
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if alive, err := isAliveInGroup(pid, group); err != nil {
			return nil, err
		} else if !alive {
			continue
		}
		if program, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid)); err == nil && strings.HasPrefix(string(program), name) {
			pids = append(pids, pid)
		}
	}
	return pids, nil
}
