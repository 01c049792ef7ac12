package transcript

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Tools combines tool.Runner and tool.Streamer.
type Tools interface {
	tool.Runner
	tool.Streamer
}

// Recorder implements Tools by forwarding commands and recording them in order of completion. It
// buffers streams in memory, so they should be small. The resulting transcript can only be replayed
// one command at a time.
type Recorder struct {
	Tools  Tools
	Names  *Names
	Header []string

	// mu guards the fields below. It is not held while a command runs, because one command may pipe
	// into another.
	mu        sync.Mutex
	exchanges []Exchange
	comments  []string
	streams   [][]byte
	errs      []error
}

// Comment adds a comment line before the next command.
func (r *Recorder) Comment(line string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.comments = append(r.comments, line)
}

// Run implements tool.Runner.
func (r *Recorder) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	x := r.newExchange(c)
	result, err := r.Tools.Run(ctx, c)
	r.appendExchange(c, x, nil, result, err)
	return result, err
}

// Stream implements tool.Streamer.
func (r *Recorder) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (tool.Result, error) {
	x := r.newExchange(c)
	if stdin != nil {
		input, err := io.ReadAll(stdin) // Record the whole input, even if the tool reads only a part of it.
		if err == nil {
			x.Input, err = r.matchStdinToRecordedStream(input)
		}
		if err != nil {
			return tool.Result{}, fmt.Errorf("record %s: %w", c, err)
		}
		stdin = bytes.NewReader(input)
	}
	var written bytes.Buffer
	out := stdout
	if stdout != nil {
		out = io.MultiWriter(&written, stdout)
	}
	result, err := r.Tools.Stream(ctx, c, stdin, out)
	r.appendExchange(c, x, written.Bytes(), result, err)
	return result, err
}

func (r *Recorder) newExchange(c tool.Cmd) Exchange {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.Names.normalizeCommand(c)
}

// matchStdinToRecordedStream finds the recorded output stream that a command received as stdin. The
// input may be a complete copy, a truncated copy, or a copy with one byte changed.
func (r *Recorder) matchStdinToRecordedStream(input []byte) (Input, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, s := range r.streams {
		n := 0
		for n < min(len(s), len(input)) && s[n] == input[n] {
			n++
		}
		switch percent := min(99, max(1, (n*100+len(s)/2)/len(s))); {
		case n == len(s) && n == len(input):
			return Input{Stream: i + 1, Percent: 100}, nil
		case n == len(input) && n > 0:
			return Input{Stream: i + 1, Percent: percent}, nil
		case len(s) == len(input) && bytes.Equal(s[n+1:], input[n+1:]):
			return Input{Stream: i + 1, Percent: percent, Damaged: true}, nil
		}
	}
	return Input{}, fmt.Errorf("stdin of %d bytes matches no stream in this transcript", len(input))
}

// truncateOrCorrupt returns the stream s, cut off or with one byte changed at the position that
// Percent specifies. It is the inverse of matchStdinToRecordedStream.
func (in Input) truncateOrCorrupt(s []byte) []byte {
	at := len(s) * in.Percent / 100
	if !in.Damaged {
		return s[:at]
	}
	s = bytes.Clone(s)
	s[at] ^= 0xff
	return s
}

func (r *Recorder) appendExchange(c tool.Cmd, x Exchange, stream []byte, result tool.Result, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	x.Comments, r.comments = r.comments, nil
	if len(stream) > 0 {
		r.streams = append(r.streams, stream)
		x.Output = len(r.streams)
	}
	if err := x.setResult(r.Names, c, result, err); err != nil {
		r.errs = append(r.errs, fmt.Errorf("%s: %w", joinArgs(x.Argv), err))
		return
	}
	r.exchanges = append(r.exchanges, x)
}

// setResult stores a tool's output and exit code in x. It returns an error if the tool did not exit
// normally or its input or output is not text.
func (x *Exchange) setResult(names *Names, c tool.Cmd, result tool.Result, err error) error {
	var exit *tool.ExitError
	if errors.As(err, &exit) && exit.Code > 0 {
		result, err, x.Code = tool.Result{Stdout: exit.Stdout, Stderr: exit.Stderr}, nil, exit.Code
	}
	if err != nil {
		return err
	}
	argv := append([]string{c.Name}, c.Args...)
	x.Stdout = redactSecrets(c, names.normalizeOutput(argv, string(result.Stdout)))
	x.Stderr = redactSecrets(c, names.normalizeOutput(argv, string(result.Stderr)))
	if !isText(x.Stdout) || !isText(x.Stderr) || !isText(x.Stdin) {
		return errors.New("its input or output is not text and was not streamed")
	}
	return nil
}

// Transcript returns the recording so far. The error lists commands that are missing from it,
// because they did not exit normally or their output is not text.
func (r *Recorder) Transcript() (*Transcript, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return &Transcript{Header: r.Header, Exchanges: r.exchanges}, errors.Join(r.errs...)
}
