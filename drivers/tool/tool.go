// Package tool runs the machine's storage tools, such as zfs or lvcreate, and supervises
// long-running child processes. No other package may import os/exec.
//
// A command is a name and a list of arguments. No shell is involved, so arguments are never
// interpreted. Tools run in the C locale. This package never retries a command and does not
// interpret output. Drivers do that, and must treat an unrecognized message as a generic error.
//
// The package supports only Linux.
package tool

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
)

// Cmd describes one invocation of a tool.
type Cmd struct {
	Name  string // looked up in PATH unless it has a slash
	Args  []string
	Dir   string   // working directory; empty for that of this process
	Env   []string // additional environment variables
	Stdin []byte
	// Stderr, if not nil, receives a copy of the tool's stderr as it is written. It is ignored if
	// Steady is set.
	Stderr io.Writer
	// Redact lists secrets that occur in Args. String and all errors replace them with ***.
	Redact []string
	// Steady marks a tool that must never be killed, because that would leave the storage hanging.
	// When ctx is done, Run returns and the tool keeps running, even after this process exits.
	Steady bool
}

// String formats the command for logs, with ambiguous arguments quoted and secrets redacted. The
// result is not meant to be executed.
func (c Cmd) String() string {
	words := []string{quoteIfNeeded(c.Name)}
	for _, arg := range c.Args {
		words = append(words, quoteIfNeeded(arg))
	}
	return c.redact(strings.Join(words, " "))
}

func quoteIfNeeded(word string) string {
	if word == "" || strings.ContainsAny(word, " \t\n\"'\\|&;<>()$`*?#~") || strings.ContainsFunc(word, func(r rune) bool { return !strconv.IsPrint(r) }) {
		return strconv.Quote(word)
	}
	return word
}

func (c Cmd) redact(text string) string {
	secrets := slices.Clone(c.Redact)
	// Replace the longest secrets first, because one secret may contain another.
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	for _, secret := range secrets {
		if secret != "" {
			text = strings.ReplaceAll(text, secret, "***")
			text = strings.ReplaceAll(text, strings.Trim(strconv.Quote(secret), `"`), "***")
		}
	}
	return text
}

// Result is the output of a tool that exited with status 0.
type Result struct {
	Stdout []byte
	Stderr []byte
}

// Runner runs tools. Drivers take a Runner so that tests can substitute a simulator or a recorded
// transcript.
type Runner interface {
	// Run runs the command to completion. It returns an *ExitError if the tool exits with a nonzero
	// status or is killed by a signal.
	//
	// When ctx is done, the tool's process group is killed. Run then returns cairn.ErrTimeout after
	// a deadline, or cairn.ErrUnknownOutcome after a cancellation. In both cases the caller must
	// check the outcome before it retries.
	Run(ctx context.Context, c Cmd) (Result, error)
}

// ExitError reports that a tool ran and failed.
type ExitError struct {
	Cmd     string // command line, with secrets redacted
	Code    int    // exit status, or -1 if a signal killed the tool
	Signal  syscall.Signal
	Stdout  []byte
	Stderr  []byte // unmodified standard error
	summary string // stderr on one line, with secrets redacted
}

// Error returns the command, its exit status and its stderr on one line.
func (e *ExitError) Error() string {
	how := fmt.Sprintf("exit %d", e.Code)
	if e.Code < 0 {
		how = fmt.Sprintf("killed by %v", e.Signal)
	}
	if e.summary == "" {
		return fmt.Sprintf("%s: %s", e.Cmd, how)
	}
	return fmt.Sprintf("%s: %s: %s", e.Cmd, how, e.summary)
}

// ErrOutput reports that a tool wrote more than MaxOutput bytes. The truncated output is discarded,
// because the missing part could matter.
var ErrOutput = errors.New("too much output")

// Machine is the Runner that runs real tools.
type Machine struct {
	// MaxOutput limits stdout and stderr to this many bytes each. A tool that writes more is
	// killed.
	MaxOutput int
	// Grace is how long to wait for a killed tool's pipes to close. A process that left the process
	// group may keep them open.
	Grace time.Duration
}

// NewMachine returns a Machine with limits that are ample for all tools that Cairn runs.
func NewMachine() *Machine { return &Machine{MaxOutput: 64 << 20, Grace: 2 * time.Second} }

// Run implements Runner.
func (m *Machine) Run(ctx context.Context, c Cmd) (Result, error) {
	if err := ctx.Err(); err != nil {
		return Result{}, notStartedError(c, err)
	}
	if c.Steady {
		return m.runUninterruptible(ctx, c)
	}
	// The kernel kills the tool when its parent thread exits, so that an orphaned tool cannot
	// change the storage under a restarted server. Lock the thread to keep it alive until the tool
	// is done.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := m.newExecCmd(ctx, c)
	stdout, stderr := &limitedBuffer{max: m.MaxOutput, kill: cancel}, &limitedBuffer{max: m.MaxOutput, kill: cancel}
	cmd.Stdout, cmd.Stderr = stdout, c.stderrWriter(stderr)
	if err := cmd.Start(); err != nil {
		return Result{}, notStartedError(c, err)
	}
	err := cmd.Wait()
	return m.classifyExit(ctx, c, cmd.ProcessState, stdout, stderr, err)
}

// stderrWriter returns a writer that writes to captured and, if set, to c.Stderr.
func (c Cmd) stderrWriter(captured *limitedBuffer) io.Writer {
	if c.Stderr == nil {
		return captured
	}
	return io.MultiWriter(captured, c.Stderr)
}

// newExecCmd prepares a tool to run in its own process group, which is killed when ctx is done.
func (m *Machine) newExecCmd(ctx context.Context, c Cmd) *exec.Cmd {
	cmd := exec.CommandContext(ctx, c.Name, c.Args...)
	cmd.Env, cmd.Dir = append(toolEnv(), c.Env...), c.Dir
	cmd.Stdin = bytes.NewReader(c.Stdin)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return killGroup(cmd.Process.Pid) }
	cmd.WaitDelay = m.Grace
	return cmd
}

// classifyExit converts the way a tool ended into a Result or an error.
func (m *Machine) classifyExit(ctx context.Context, c Cmd, state *os.ProcessState, stdout, stderr *limitedBuffer, err error) (Result, error) {
	switch {
	case err == nil && !stdout.exceeded && !stderr.exceeded:
		return Result{Stdout: stdout.text, Stderr: stderr.text}, nil
	case stdout.exceeded || stderr.exceeded:
		return Result{}, fmt.Errorf("%s: killed after %d bytes; outcome unknown: %w: %w", c, m.MaxOutput, ErrOutput, cairn.ErrUnknownOutcome)
	case ctx.Err() != nil:
		return Result{}, fmt.Errorf("%s: killed; outcome unknown, check before trying again: %w", c, wrapContextError(ctx.Err()))
	case errors.Is(err, exec.ErrWaitDelay):
		return Result{}, fmt.Errorf("%s: exited, but a child process keeps its output open: %w: %w", c, err, cairn.ErrUnknownOutcome)
	}
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return Result{}, fmt.Errorf("%s: %w", c, err)
	}
	status := state.Sys().(syscall.WaitStatus)
	failure := &ExitError{Cmd: c.String(), Code: state.ExitCode(), Stdout: stdout.text, Stderr: stderr.text}
	if status.Signaled() {
		failure.Signal = status.Signal()
	}
	failure.summary = c.redact(summarizeOutput(failure.Stderr))
	return Result{}, failure
}

// Find returns the path of the program that Run would execute, or cairn.ErrNotSupported if it is
// not installed.
func Find(name string) (string, error) {
	path, err := exec.LookPath(name)
	if errors.Is(err, exec.ErrNotFound) {
		err = fmt.Errorf("%s: is not installed: %w", name, cairn.ErrNotSupported)
	}
	return path, err
}

// notStartedError returns the error for a tool that was never started. This is the only failure
// after which certainly nothing has changed.
func notStartedError(c Cmd, err error) error {
	switch {
	case errors.Is(err, exec.ErrNotFound):
		err = fmt.Errorf("is not installed: %w", cairn.ErrNotSupported)
	case errors.Is(err, context.DeadlineExceeded):
		err = fmt.Errorf("%w: %w", cairn.ErrTimeout, err)
	case errors.Is(err, context.Canceled):
		err = fmt.Errorf("%w: %w", cairn.ErrUnavailable, err)
	}
	return fmt.Errorf("%s: not started: %w", c, err)
}

// wrapContextError wraps a context's error with cairn.ErrTimeout or cairn.ErrUnknownOutcome.
func wrapContextError(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w: %w", cairn.ErrTimeout, err)
	}
	return fmt.Errorf("%w: %w", cairn.ErrUnknownOutcome, err)
}

// summarizeOutput returns the start of a tool's output on one line, for an error message.
func summarizeOutput(text []byte) string {
	const maxLength = 500
	line := strings.Join(strings.Fields(string(text[:min(len(text), maxLength)])), " ")
	line = strings.ToValidUTF8(line, "?")
	if len(text) > maxLength {
		line += " …"
	}
	return line
}

// killGroup sends SIGKILL to the process group that pid leads.
func killGroup(pid int) error {
	err := syscall.Kill(-pid, syscall.SIGKILL)
	if errors.Is(err, syscall.ESRCH) {
		return os.ErrProcessDone
	}
	return err
}

// limitedBuffer collects a tool's output up to a limit, and kills the tool if it writes more.
type limitedBuffer struct {
	text     []byte
	max      int
	exceeded bool
	kill     func()
}

// Write implements io.Writer.
func (b *limitedBuffer) Write(data []byte) (int, error) {
	if len(b.text)+len(data) > b.max {
		b.exceeded = true
		b.kill()
		return 0, ErrOutput
	}
	b.text = append(b.text, data...)
	return len(data), nil
}
