package tool

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"syscall"
	"time"
)

// Spec describes a long-running child process.
type Spec struct {
	Name string // looked up in PATH unless it has a slash
	Args []string
	Dir  string   // working directory; empty for that of this process
	Env  []string // additional environment variables
	// Stdin is the child's standard input; nil means empty input.
	Stdin io.Reader
	// Stdout and Stderr receive the child's output as it is written; nil discards it.
	Stdout, Stderr io.Writer
	// OwnGroup puts the child in its own process group. Ctrl-C in the terminal then does not reach
	// it, and Kill also kills its descendants.
	OwnGroup bool
	// Files become the child's descriptors 3 and up.
	Files []*os.File
	// Namespaces has a CLONE_NEW flag of clone(2) for each namespace to create for the child.
	Namespaces uintptr
}

// outputDelay is how long to wait for output after a child has exited, if a descendant keeps the
// pipes open.
const outputDelay = 2 * time.Second

// Process is a child process created by Start. The kernel kills the child when this process exits
// for any reason. A goroutine waits for the child and exits with it.
type Process struct {
	cmd      *exec.Cmd
	ownGroup bool
	done     chan struct{}
	err      error // result of Wait; valid once done is closed
}

// Start starts a child process and waits for it in the background.
//
// The kernel kills the child when the thread that forked it exits. That thread therefore stays
// locked until the child has exited.
func Start(s Spec) (*Process, error) {
	cmd := exec.Command(s.Name, s.Args...)
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = s.Dir, s.Stdin, s.Stdout, s.Stderr
	cmd.Env = slices.Concat(childEnv(), s.Env)
	cmd.WaitDelay, cmd.ExtraFiles = outputDelay, s.Files
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: s.OwnGroup, Pdeathsig: syscall.SIGKILL, Cloneflags: s.Namespaces}
	p := &Process{cmd: cmd, ownGroup: s.OwnGroup, done: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err != nil {
			return
		}
		p.err = cmd.Wait()
		close(p.done)
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("%s: not started: %w", s.Name, err)
	}
	return p, nil
}

// Pid returns the child's process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Signal sends a signal to the child, not to its process group. It succeeds if the child has
// already exited.
func (p *Process) Signal(sig syscall.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("process %d: signal %v: %w", p.Pid(), sig, err)
	}
	return nil
}

// Kill kills the child, and its process group if it has its own, and waits for the child to exit.
func (p *Process) Kill() error {
	kill := p.cmd.Process.Kill
	if p.ownGroup {
		kill = func() error { return killGroup(p.Pid()) }
	}
	select {
	case <-p.done: // The child has exited, and its PID may have been reused.
		return nil
	default:
	}
	if err := kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("process %d: kill: %w", p.Pid(), err)
	}
	<-p.done
	return nil
}

// Done returns a channel that is closed when the child has exited.
func (p *Process) Done() <-chan struct{} { return p.done }

// Wait waits for the child to exit. It returns nil for exit status 0, and otherwise an error that
// describes the exit. Repeated calls return the same result.
func (p *Process) Wait() error {
	<-p.done
	if p.err == nil {
		return nil
	}
	return fmt.Errorf("process %d: %w", p.Pid(), p.err)
}
