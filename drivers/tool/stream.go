package tool

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// Streamer runs tools that read or write more than fits in memory, such as zfs send.
type Streamer interface {
	// Stream is like Run, but reads from stdin instead of Cmd.Stdin and writes to stdout instead of
	// Result.Stdout, unless they are nil. A failed Read or Write terminates the tool. Stream
	// returns that error, joined with the tool's own.
	//
	// A tool may exit before it has read all of its input. Stream then returns without waiting for
	// a Read in progress. The caller must close the source of stdin, and must not read from it
	// before that.
	Stream(ctx context.Context, c Cmd, stdin io.Reader, stdout io.Writer) (Result, error)
}

var (
	_ Runner   = (*Machine)(nil)
	_ Streamer = (*Machine)(nil)
)

// Stream implements Streamer.
func (m *Machine) Stream(ctx context.Context, c Cmd, stdin io.Reader, stdout io.Writer) (Result, error) {
	if err := ctx.Err(); err != nil {
		return Result{}, notStartedError(c, err)
	}
	runtime.LockOSThread() // Keep this thread alive, because the kernel kills the tool when its parent thread exits.
	defer runtime.UnlockOSThread()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	captured, stderr := &limitedBuffer{max: m.MaxOutput, kill: cancel}, &limitedBuffer{max: m.MaxOutput, kill: cancel}
	cmd := m.newExecCmd(ctx, c)
	cmd.Stderr = c.stderrWriter(stderr)
	if stdout == nil {
		cmd.Stdout = captured
	}
	p, err := newStreamPipes(cmd, stdin, stdout)
	if err != nil {
		return Result{}, notStartedError(c, err)
	}
	if err := cmd.Start(); err != nil {
		p.close()
		return Result{}, notStartedError(c, err)
	}
	p.startCopying(stdin, stdout)
	err = cmd.Wait()
	streamErr := p.waitForOutput(ctx, m.Grace)
	result, err := m.classifyExit(ctx, c, cmd.ProcessState, captured, stderr, err)
	switch {
	case streamErr == nil:
		return result, err
	case err == nil:
		return Result{}, fmt.Errorf("%s: %w", c, streamErr)
	}
	return Result{}, fmt.Errorf("%w: %w", streamErr, err)
}

// streamPipes connects a tool's stdin and stdout to the caller's streams. The pipes of os/exec are
// unsuitable: os/exec stops waiting for a slow reader shortly after the tool exits, which would
// lose the last bytes.
type streamPipes struct {
	in, out               *os.File // this process's pipe ends; nil if the direction is not streamed
	childEnds             []*os.File
	inputDone, outputDone chan struct{}
	readErr, writeErr     error // valid once inputDone and outputDone, respectively, are closed
}

func newStreamPipes(cmd *exec.Cmd, stdin io.Reader, stdout io.Writer) (*streamPipes, error) {
	p := &streamPipes{inputDone: make(chan struct{}), outputDone: make(chan struct{})}
	if stdin != nil {
		r, w, err := os.Pipe()
		if err != nil {
			return nil, err
		}
		enlargePipe(w)
		cmd.Stdin, p.in, p.childEnds = r, w, append(p.childEnds, r)
	}
	if stdout != nil {
		r, w, err := os.Pipe()
		if err != nil {
			p.close()
			return nil, err
		}
		enlargePipe(r)
		cmd.Stdout, p.out, p.childEnds = w, r, append(p.childEnds, w)
	}
	return p, nil
}

// pipeBytes is the capacity of a pipe to or from a tool, and copyBytes is the size of the copy
// buffer. With the defaults of 64 and 32 KiB, the tool and the copying goroutine spend much of
// their time waking each other.
const (
	pipeBytes = 1 << 20
	copyBytes = 128 << 10
)

// enlargePipe raises a pipe's capacity to pipeBytes. It ignores errors, because the kernel limits
// each user's total pipe memory.
func enlargePipe(pipe *os.File) {
	if raw, err := pipe.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETPIPE_SZ, pipeBytes) })
	}
}

// copyBuffered is io.Copy with a buffer of size copyBytes. It hides the ReadFrom and WriteTo
// methods, because os.File implements them with its own buffer.
func copyBuffered(to io.Writer, from io.Reader) error {
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, copyBytes))
	return err
}

// startCopying starts the goroutines that copy stdin and stdout. Each exits at the end of its
// stream, or at its next read or write after the tool has exited.
func (p *streamPipes) startCopying(stdin io.Reader, stdout io.Writer) {
	closeAll(p.childEnds...) // Close our copies of the pipe ends that the tool has inherited.
	if p.in == nil {
		close(p.inputDone)
	} else {
		go p.copyInput(stdin)
	}
	if p.out == nil {
		close(p.outputDone)
	} else {
		go p.copyOutput(stdout)
	}
}

func (p *streamPipes) copyInput(stdin io.Reader) {
	defer closeAll(p.in)
	// Close inputDone before the pipe: closing the pipe may make the tool exit, and p.readErr must
	// be valid by then.
	defer close(p.inputDone)
	source := &errorTrackingReader{Reader: stdin}
	// A tool may stop reading early, so only an error from the source counts.
	if err := copyBuffered(p.in, source); err != nil && source.err != nil {
		p.readErr = fmt.Errorf("read its input: %w", source.err)
	}
}

func (p *streamPipes) copyOutput(stdout io.Writer) {
	defer close(p.outputDone)
	defer closeAll(p.out) // Close the pipe, so that the tool does not block on writing to it.
	if err := copyBuffered(stdout, p.out); err != nil && !errors.Is(err, os.ErrClosed) {
		p.writeErr = fmt.Errorf("write its output: %w", err)
	}
}

// waitForOutput waits until all of the tool's output has been copied or ctx is done. It is called
// after the tool has exited.
func (p *streamPipes) waitForOutput(ctx context.Context, grace time.Duration) error {
	defer p.close()
	select {
	case <-p.outputDone:
	case <-ctx.Done():
		closeAll(p.out)
		select {
		case <-p.outputDone:
		case <-time.After(grace): // The caller's Write is hanging.
		}
		return fmt.Errorf("its output was not read to the end: %w", wrapContextError(ctx.Err()))
	}
	if p.writeErr != nil {
		return p.writeErr
	}
	select {
	case <-p.inputDone:
		return p.readErr
	default:
		return nil
	}
}

func (p *streamPipes) close() {
	closeAll(p.childEnds...)
	closeAll(p.in, p.out)
}

// closeAll closes pipe ends. It ignores errors, which can only mean that an end is already closed.
func closeAll(files ...*os.File) {
	for _, f := range files {
		if f != nil {
			_ = f.Close()
		}
	}
}

// errorTrackingReader records a Reader's error, to distinguish it from the Writer's error in a
// copy.
type errorTrackingReader struct {
	io.Reader
	err error
}

// Read implements io.Reader.
func (f *errorTrackingReader) Read(data []byte) (int, error) {
	n, err := f.Reader.Read(data)
	if err != nil && err != io.EOF {
		f.err = err
	}
	return n, err
}
