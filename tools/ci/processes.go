package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"
)

// signalTimeout is how long processes get to exit after each signal.
const signalTimeout = 10 * time.Second

// runAsSubreaper runs the command and adopts its orphans. Tests start daemons in sessions of their
// own, so only their ancestry shows that they belong to a check. No other command may run meanwhile.
func runAsSubreaper(command *exec.Cmd) error {
	const prSetChildSubreaper = 36
	if _, _, errno := syscall.Syscall(syscall.SYS_PRCTL, prSetChildSubreaper, 1, 0); errno != 0 {
		return fmt.Errorf("prctl: %w", errno)
	}
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, syscall.SIGCHLD)
	defer signal.Stop(exits)
	if err := command.Start(); err != nil {
		return err
	}
	done := make(chan error)
	go func() { done <- command.Wait() }()
	var reapErr error
	for {
		select {
		case <-exits: // A test that waits for a daemon to exit would take its zombie for alive.
			_, reapErr = reapOrphans(command)
		case err := <-done:
			return errors.Join(err, reapErr, stopDescendants(command))
		}
	}
}

// stopDescendants ends all processes below this one. SIGTERM lets scripts clean up.
func stopDescendants(command *exec.Cmd) (err error) {
	var left []int
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		deadline := time.Now().Add(signalTimeout)
		for isFirst := true; time.Now().Before(deadline); isFirst = false {
			if left, err = reapOrphans(command); err != nil || len(left) == 0 {
				return err
			}
			if isFirst || sig == syscall.SIGKILL {
				for _, pid := range left {
					_ = syscall.Kill(pid, sig) // The next round finds the survivors.
				}
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
	return fmt.Errorf("processes %v: still exist after SIGKILL", left)
}

// reapOrphans reaps the children that have exited, except for the command. It returns the
// descendants that it found before.
func reapOrphans(command *exec.Cmd) (descendants []int, err error) {
	children, err := readChildren()
	if err != nil {
		return nil, err
	}
	// A check has its own process group. Other children were inherited from the shell, such as a tee.
	descendants = slices.DeleteFunc(children[os.Getpid()], func(pid int) bool {
		group, err := syscall.Getpgid(pid)
		return err == nil && group == syscall.Getpgrp()
	})
	for _, pid := range descendants {
		if pid != command.Process.Pid {
			_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil) // It fails if pid is already reaped.
		}
	}
	for i := 0; i < len(descendants); i++ {
		descendants = append(descendants, children[descendants[i]]...)
	}
	return descendants, nil
}

// readChildren returns the children of each process.
func readChildren() (map[int][]int, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, err
	}
	children := map[int][]int{}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		stat, err := os.ReadFile("/proc/" + entry.Name() + "/stat")
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) || errors.Is(err, fs.ErrPermission) {
			continue // The process has exited, or belongs to another user.
		}
		if err != nil {
			return nil, err
		}
		var state string
		var parent int
		if _, err := fmt.Sscan(string(stat[bytes.LastIndexByte(stat, ')')+1:]), &state, &parent); err != nil {
			return nil, fmt.Errorf("status of process %d: %w", pid, err)
		}
		children[parent] = append(children[parent], pid)
	}
	return children, nil
}
