package busyclient

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// program is a running client that reads commands from its standard input.
type program struct {
	in  *os.File
	out *bufio.Reader // includes the standard error
	// kill ends the program, and waits for that.
	kill func()
}

// startProgram runs a program until ctx is done.
func startProgram(ctx context.Context, name string, args ...string) (*program, error) {
	childIn, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer childIn.Close()
	out, childOut, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(err, in.Close())
	}
	defer childOut.Close()
	process, err := tool.Start(tool.Spec{Name: name, Args: args, Stdin: childIn, Stdout: childOut, Stderr: childOut})
	if err != nil {
		return nil, errors.Join(err, in.Close(), out.Close())
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _ = errors.Join(process.Kill(), in.Close(), out.Close()) })
	return &program{in, bufio.NewReader(out), func() { cancel(); <-process.Done() }}, nil
}

// run sends a command, and waits for a line that contains either text.
func (p *program) run(command, success, failure string) error {
	// A program that has exited has left the reason in its output.
	_, writeErr := fmt.Fprintln(p.in, command)
	for last := ""; ; {
		line, err := p.out.ReadString('\n')
		switch line = strings.TrimSpace(line); {
		case strings.Contains(line, failure):
			return fmt.Errorf("%s: %s", command, line)
		case strings.Contains(line, success):
			return nil
		case err != nil:
			return fmt.Errorf("%s: the program has ended after %q: %w", command, last+line, errors.Join(err, writeErr))
		}
		last = line
	}
}
