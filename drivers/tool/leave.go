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

// Leave starts a process that outlives this one, in a session of its own, and returns the first line that it writes on stdout, by which it says
// that it is ready. What it writes on stderr goes to log, and is the error if the process ends before that. If ctx ends first it is killed.
func Leave(ctx context.Context, name string, args []string, log *os.File) (string, error) {
	stdout, in, err := os.Pipe()
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	defer stdout.Close()
	cmd := exec.Command(name, args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = inherited(), in, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	err = cmd.Start()
	in.Close()
	if err != nil {
		return "", fmt.Errorf("%s: not started: %w", name, err)
	}
	defer context.AfterFunc(ctx, func() { _ = killGroup(cmd.Process.Pid) })()
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err == nil {
		return strings.TrimSuffix(line, "\n"), cmd.Process.Release()
	}
	err = cmd.Wait()
	if ctx.Err() != nil {
		return "", fmt.Errorf("%s: killed: %w", name, ended(ctx.Err()))
	}
	said, failed := io.ReadAll(io.NewSectionReader(log, 0, 4096))
	if failed == nil && len(said) > 0 {
		return "", errors.New(oneLine(said))
	}
	return "", fmt.Errorf("%s: ended without a message: %w", name, errors.Join(err, failed))
}
