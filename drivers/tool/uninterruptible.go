package tool

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// runUninterruptible runs a tool that must never be killed. Its output goes to memfds, because a
// pipe would close when this process exits and the tool would die of SIGPIPE.
func (m *Machine) runUninterruptible(ctx context.Context, c Cmd) (Result, error) {
	if len(c.Stdin) > 0 {
		return Result{}, notStartedError(c, fmt.Errorf("an uninterruptible tool cannot have stdin: %w", cairn.ErrInvalid))
	}
	stdout, stderr, err := createOutputMemfds()
	if err != nil {
		return Result{}, notStartedError(c, err)
	}
	cmd := exec.Command(c.Name, c.Args...)
	cmd.Env, cmd.Dir, cmd.Stdout, cmd.Stderr = append(toolEnv(), c.Env...), c.Dir, stdout, stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return Result{}, errors.Join(notStartedError(c, err), stdout.Close(), stderr.Close())
	}
	type outcome struct {
		result Result
		err    error
	}
	done := make(chan outcome, 1)
	go func() { // This goroutine exits when the tool does.
		defer stdout.Close()
		defer stderr.Close()
		err := cmd.Wait()
		outBuf, errBuf := m.readOutput(stdout), m.readOutput(stderr)
		result, err := m.classifyExit(context.WithoutCancel(ctx), c, cmd.ProcessState, outBuf, errBuf, err)
		done <- outcome{result, err}
	}()
	select {
	case o := <-done:
		return o.result, o.err
	case <-ctx.Done():
		return Result{}, fmt.Errorf("%s: still running; outcome unknown, check before trying again: %w", c, wrapContextError(ctx.Err()))
	}
}

func createOutputMemfds() (stdout, stderr *os.File, err error) {
	if stdout, err = createMemfd("stdout"); err != nil {
		return nil, nil, err
	}
	if stderr, err = createMemfd("stderr"); err != nil {
		return nil, nil, errors.Join(err, stdout.Close())
	}
	return stdout, stderr, nil
}

func createMemfd(name string) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("create memfd for output: %w", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}

// readOutput reads a tool's output from a memfd, up to MaxOutput.
func (m *Machine) readOutput(file *os.File) *limitedBuffer {
	text, err := io.ReadAll(io.NewSectionReader(file, 0, int64(m.MaxOutput)+1))
	return &limitedBuffer{text: text, max: m.MaxOutput, exceeded: err != nil || len(text) > m.MaxOutput}
}
