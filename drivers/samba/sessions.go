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

// Directories of a running smbd: a file for each door, and one for each process that has let a client in through it.
const (
	doorsDir    = "doors"
	sessionsDir = "sessions"
)

// enter is a script that Samba runs before a client is connected, with the number of the process that serves it. It notes that process, and then looks
// for the door. So whoever takes a door away finds the processes of all that came through it. Last, it compares the start time of the
// process with revokedFile.
const (
	enterFile = "enter"
	enter     = `dir=${0%/*}
: > "$dir/` + sessionsDir + `/$1.$2" && test -e "$dir/` + doorsDir + `/$1" || exit 1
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

// Processes that serve a client are asked to end, so that it can take up its open files again (durable handles), and killed after a while: a disk
// may hang. Then they are looked for again and again.
const (
	farewell  = time.Second
	pollEvery = 5 * time.Millisecond
)

// sessions are the processes of a group that have let a client in through a door, or through any if that is "". Notes of those that have ended are
// removed.
func sessions(dir, door string, group int) (pids []int, err error) {
	notes, err := os.ReadDir(filepath.Join(dir, sessionsDir))
	if err != nil {
		return nil, err
	}
	for _, note := range notes {
		through, number, _ := strings.Cut(note.Name(), ".")
		if door != "" && through != door {
			continue
		}
		pid, err := strconv.Atoi(number)
		if err != nil {
			return nil, fmt.Errorf("sessions: %q: %w", note.Name(), cairn.ErrCorrupt)
		}
		alive, err := runs(pid, group)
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

// end ends the processes that have let a client in through a door that is gone, and returns when none of their requests is in progress.
func end(ctx context.Context, dir, door string, group int) error {
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	asked, began := make(map[int]syscall.Signal), time.Now()
	for {
		pids, err := sessions(dir, door, group)
		if err != nil || len(pids) == 0 {
			return err
		}
		signal := syscall.SIGTERM
		if time.Since(began) > farewell {
			signal = syscall.SIGKILL
		}
		for _, pid := range pids {
			if asked[pid] == signal {
				continue
			}
			if err := syscall.Kill(pid, signal); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("process %d of smbd: signal %v: %w", pid, signal, err)
			}
			asked[pid] = signal
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("smbd: requests in progress: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// release unmounts a snapshot, for which it ends the processes of clients that have a file open there.
func release(ctx context.Context, point string, group int) error {
	for {
		asked, cancel := context.WithTimeout(ctx, farewell)
		err := unbind(asked, point)
		cancel()
		if err == nil || ctx.Err() != nil || !errors.Is(err, cairn.ErrTimeout) {
			return err
		}
		pids, err := members(group, "smbd")
		if err != nil {
			return err
		}
		for _, pid := range pids {
			if open, err := uses(pid, group, point); err != nil {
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

// uses reports whether a process has something open below a directory. One that has ended has nothing.
func uses(pid, group int, dir string) (bool, error) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, link := range append(links, fmt.Sprintf("/proc/%d/cwd", pid)) {
		at, err := os.Readlink(link)
		if errors.Is(err, fs.ErrPermission) { // also the result for a process that has just exited
			if alive, failed := runs(pid, group); !alive {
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

// runs reports whether a process of the group is at work. What has ended and was not waited for is not.
func runs(pid, group int) (bool, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	// The name of the program, in brackets, may hold anything (proc_pid_stat(5)).
	fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	const state, processGroup = 0, 2
	if len(fields) <= processGroup {
		return false, fmt.Errorf("process %d: state %q: %w", pid, text, cairn.ErrCorrupt)
	}
	return fields[state] != "Z" && fields[state] != "X" && fields[processGroup] == strconv.Itoa(group), nil
}

// killAll kills the processes of a group, and those that run with the configuration in a directory: programs that smbd starts for itself, in groups of their
// own, and that would go on without it. It returns when all have ended.
func killAll(ctx context.Context, dir string, group int) error {
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	for {
		left, err := members(group, "") // none, if it is not known
		if err != nil {
			return err
		}
		helpers, err := configured(dir)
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
			return fmt.Errorf("samba: killed and not ended: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// configured are the processes that were started with the configuration in a directory, and still say so.
func configured(dir string) (pids []int, err error) {
	commands, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return nil, err
	}
	for _, path := range commands {
		command, err := os.ReadFile(path) // empty when it has ended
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

// members are the processes of the group that are at work, and whose program has a name that begins like this.
func members(group int, name string) (pids []int, err error) {
	if group == 0 { // the kernel's own, and those of other containers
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
		if alive, err := runs(pid, group); err != nil {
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
