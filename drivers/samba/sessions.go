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

// Subdirectories of smbd's runtime directory. admissionDir holds a file for each share, which must
// exist for a client to connect. It contains the revision of the rules, and the users for whom the
// previous revision is as good. sessionsDir holds an empty file for each connection to a share, named
// ADMISSION,PID,CLIENT,REVISION,NUMBER.
const (
	admissionDir = "doors"
	sessionsDir  = "sessions"
)

// scriptPrologue reads the arguments of both scripts. A login that does not fit into a file name is
// recorded as unknown.
const scriptPrologue = `dir=${0%/*} admission=$1 pid=$2 client=$3 revision=$4
[ ${#client} -le 200 ] || set -- "$1" "$2" ` + placeholderUser + `
record="$dir/` + sessionsDir + `/$1,$2,$3"
`

// postexecScript runs after Samba has closed a connection and its files. It cannot tell the
// connections of one client apart, so it removes the record with the latest revision.
const (
	postexecFile   = "leave"
	postexecScript = scriptPrologue + `for last in "$record",*; do :; done
exec rm -f "$last"
`
)

// preexecScript runs before Samba connects a client to a share. It first records the connection and
// then checks the admission file. So after changing or removing that file, the exporter finds every
// connection that it has admitted. Finally, the script compares the process's start time with
// revokedFile.
const (
	preexecFile   = "enter"
	preexecScript = scriptPrologue + `n=0
while [ -e "$record,$revision,$n" ]; do n=$((n + 1)); done
: > "$record,$revision,$n" || exit 1
reject() { rm -f "$record,$revision,$n"; exit 1; }
read -r oldest unchanged < "$dir/` + admissionDir + `/$admission" || reject
case " $unchanged " in *" $client "*) oldest=$((oldest - 1)) ;; esac
[ "$revision" -ge "$oldest" ] || reject
read -r stat < "/proc/$pid/stat" || reject
set -- ${stat##*) }
while read -r name at; do
	if { [ "$name" = "$client" ] || [ "$name" = ` + allAccounts + ` ]; } && [ "${20}" -lt "$at" ]; then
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

// connection is a client's connection to one share, which SMB calls a tree connect.
type connection struct {
	path      string // of its record
	admission string
	client    string // a login, the address of a guest, or placeholderUser
	revision  int
}

// listConnections returns the connections of the group's live processes, by PID. It also removes the
// records of exited processes.
func listConnections(dir string, group int) (map[int][]connection, error) {
	records, err := os.ReadDir(filepath.Join(dir, sessionsDir))
	if err != nil {
		return nil, err
	}
	processes := make(map[int][]connection)
	for _, record := range records {
		var pid int
		c := connection{path: filepath.Join(dir, sessionsDir, record.Name())}
		if _, err := fmt.Sscanf(strings.ReplaceAll(record.Name(), ",", " "), "%s %d %s %d", &c.admission, &pid, &c.client, &c.revision); err != nil {
			return nil, fmt.Errorf("sessions: %q: %w", record.Name(), cairn.ErrCorrupt)
		}
		if isAlive, err := isAliveInGroup(pid, group); err != nil {
			return nil, err
		} else if isAlive {
			processes[pid] = append(processes[pid], c)
		} else if err := os.Remove(c.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return processes, nil
}

// terminateProcess terminates a client's smbd process, and waits until it has exited.
func terminateProcess(ctx context.Context, pid, group int) error {
	var sent syscall.Signal
	start := time.Now()
	return pollUntil(ctx, func() (bool, error) {
		if isAlive, err := isAliveInGroup(pid, group); !isAlive {
			return true, err
		}
		signal := syscall.SIGTERM
		if time.Since(start) > termGracePeriod {
			signal = syscall.SIGKILL
		}
		if signal != sent {
			if err := syscall.Kill(pid, signal); err != nil && !errors.Is(err, syscall.ESRCH) {
				return false, fmt.Errorf("process %d of smbd: signal %v: %w", pid, signal, err)
			}
			sent = signal
		}
		return false, nil
	})
}

// pollUntil calls check until it returns true or an error, and at least once.
func pollUntil(ctx context.Context, check func() (bool, error)) error {
	for {
		if isDone, err := check(); isDone || err != nil {
			return err
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return fmt.Errorf("smbd: requests in progress: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
		}
	}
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
