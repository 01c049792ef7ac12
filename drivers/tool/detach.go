package tool

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
)

// StartDetached starts a process in its own session, so that it outlives this one. The process
// signals readiness by writing a line to stdout, which StartDetached returns. Its stderr goes to
// log, and becomes the error if the process exits before it is ready. If ctx is done first, the
// process is killed.
func StartDetached(ctx context.Context, name string, args []string, log *os.File) (string, error) {
	stdout, in, err := os.Pipe()
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	defer stdout.Close()
	cmd := exec.Command(name, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = childEnv(), in, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	in.Close()
	if err != nil {
		return "", fmt.Errorf("%s: not started: %w", name, err)
	}
	defer context.AfterFunc(ctx, func() { _ = killGroup(cmd.Process.Pid) })()
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err == nil {
		go func() { _ = cmd.Wait() }() // A caller that keeps running must not collect zombies.
		return strings.TrimSuffix(line, "\n"), nil
	}
	err = cmd.Wait()
	if ctx.Err() != nil {
		return "", fmt.Errorf("%s: killed: %w", name, wrapContextError(ctx.Err()))
	}
	output, readErr := io.ReadAll(io.NewSectionReader(log, 0, 4096))
	if readErr == nil && len(output) > 0 {
		return "", errors.New(summarizeOutput(output))
	}
	return "", fmt.Errorf("%s: exited without a message: %w", name, errors.Join(err, readErr))
}
