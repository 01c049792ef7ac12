package transcript

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// Player implements Tools by replaying a transcript. The test fails if a command differs from the
// next recorded one, or if recorded commands remain at the end. An unexpected command returns an
// error that is not a tool.ExitError.
type Player struct {
	// AnyOrder lets commands arrive in any order: each is matched with the first identical recorded
	// command that has not been replayed yet. It is for callers that run tools concurrently.
	AnyOrder bool

	t         testing.TB
	names     *Names
	mu        sync.Mutex
	remaining []Exchange
}

// NewPlayer returns a Player for one test. names may be nil.
func NewPlayer(t testing.TB, tr *Transcript, names *Names) *Player {
	if names == nil {
		names = &Names{}
	}
	p := &Player{t: t, names: names, remaining: slices.Clone(tr.Exchanges)}
	t.Cleanup(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if len(p.remaining) > 0 && !t.Failed() {
			t.Errorf("%d commands of the transcript were not run; the next, line %d:\n%s", len(p.remaining), p.remaining[0].Line, p.remaining[0])
		}
	})
	return p
}

// Run implements tool.Runner.
func (p *Player) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if err := ctx.Err(); err != nil {
		return tool.Result{}, fmt.Errorf("%s: not started: %w", c, err)
	}
	x, err := p.popExchange(c, func(x Exchange) bool { return x.Input.Stream == 0 && x.Output == 0 })
	if err != nil {
		return tool.Result{}, err
	}
	return p.recordedResult(c, x)
}

// Stream implements tool.Streamer. It consumes stdin, and writes the stream's name instead of its
// data.
func (p *Player) Stream(ctx context.Context, c tool.Cmd, stdin io.Reader, stdout io.Writer) (tool.Result, error) {
	if err := ctx.Err(); err != nil {
		return tool.Result{}, fmt.Errorf("%s: not started: %w", c, err)
	}
	x, err := p.popExchange(c, func(x Exchange) bool {
		return (stdin != nil || x.Input.Stream == 0) && (stdout != nil || x.Output == 0)
	})
	if err != nil {
		return tool.Result{}, err
	}
	if stdin != nil {
		if _, err := io.Copy(io.Discard, stdin); err != nil {
			return tool.Result{}, fmt.Errorf("%s: read its input: %w", c, err)
		}
	}
	if x.Output != 0 {
		if _, err := fmt.Fprintf(stdout, "stream %d\n", x.Output); err != nil {
			return tool.Result{}, fmt.Errorf("%s: write its output: %w", c, err)
		}
	}
	return p.recordedResult(c, x)
}

// popExchange removes and returns the recorded exchange that matches a command.
func (p *Player) popExchange(c tool.Cmd, fits func(Exchange) bool) (Exchange, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.t.Helper()
	request := p.names.normalizeCommand(c)
	for i, x := range p.remaining {
		if slices.Equal(x.Argv, request.Argv) && x.Stdin == request.Stdin && fits(x) {
			p.remaining = slices.Delete(p.remaining, i, i+1)
			return x, nil
		}
		if !p.AnyOrder {
			p.t.Errorf("the command is\n%sand the transcript, line %d, has\n%s", request, x.Line, x)
			return Exchange{}, fmt.Errorf("%s: the transcript has another command", c)
		}
	}
	p.t.Errorf("the transcript has no such command left:\n%s", request)
	return Exchange{}, fmt.Errorf("%s: the transcript has no such command left", c)
}

// recordedResult returns the recorded result of an exchange, with placeholders expanded.
func (p *Player) recordedResult(c tool.Cmd, x Exchange) (tool.Result, error) {
	stdout, stderr := []byte(p.names.expandFixedPlaceholders(x.Stdout)), []byte(p.names.expandFixedPlaceholders(x.Stderr))
	if x.Code != 0 {
		return tool.Result{}, tool.NewExitError(c, x.Code, stdout, stderr)
	}
	return tool.Result{Stdout: stdout, Stderr: stderr}, nil
}

// Verify reruns the commands of a transcript in order, and fails the test for each result that
// differs from the recorded one. names may be nil.
func Verify(t testing.TB, tr *Transcript, tools Tools, names *Names) {
	t.Helper()
	if names == nil {
		names = &Names{}
	}
	var streams [][]byte
	for _, want := range tr.Exchanges {
		got := Exchange{Argv: want.Argv, Stdin: want.Stdin, Input: want.Input}
		c := names.expandCommand(want)
		if err := rerunCommand(t.Context(), tools, names, c, &got, want.Output, &streams); err != nil {
			t.Errorf("line %d: %s: %v", want.Line, joinArgs(want.Argv), err)
			continue
		}
		var b strings.Builder
		writeResultDiff(&b, want, got)
		if b.Len() > 0 {
			t.Errorf("line %d: result differs (- recorded, + actual):\n%s", want.Line, &b)
		}
	}
}

// rerunCommand runs a recorded command again and stores the new result in the "got" argument.
func rerunCommand(ctx context.Context, tools Tools, names *Names, c tool.Cmd, got *Exchange, output int, streams *[][]byte) error {
	if got.Input.Stream == 0 && output == 0 {
		result, err := tools.Run(ctx, c)
		return got.setResult(names, c, result, err)
	}
	var stdin io.Reader
	if n := got.Input.Stream; n > len(*streams) {
		return fmt.Errorf("stream %d was not written", n)
	} else if n > 0 && len((*streams)[n-1]) > 0 {
		stdin = bytes.NewReader(got.Input.truncateOrCorrupt((*streams)[n-1]))
	}
	if output == 0 {
		result, err := tools.Stream(ctx, c, stdin, nil)
		return got.setResult(names, c, result, err)
	}
	var written bytes.Buffer
	result, err := tools.Stream(ctx, c, stdin, &written)
	if written.Len() > 0 {
		got.Output = output
	}
	// Append even an empty stream, so that later streams keep their numbers.
	*streams = append(*streams, written.Bytes())
	return got.setResult(names, c, result, err)
}
