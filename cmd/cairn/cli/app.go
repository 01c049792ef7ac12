// Package cli implements Cairn's command line. It turns arguments into API calls, waits for the
// resulting tasks, and prints responses as tables, JSON or YAML. Scripts rely on the output, exit
// codes and error lines, so golden files pin them.
//
// The package knows nothing of Raft, the state machine or drivers, and the server enforces every
// rule. The two commands that run servers delegate to cmd/cairn/node and cmd/cairn/dev.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/process"
	"github.com/cairn-storage/cairn/drivers/disk"
	"github.com/cairn-storage/cairn/rpc/client"
)

// App is the CLI application. Its fields supply the process environment, so tests can replace it.
type App struct {
	Getenv func(string) string
	Stdin  io.Reader
	Stdout io.Writer
	Stderr io.Writer
	// Terminal reports whether a standard stream is a terminal. Prompts and live progress appear
	// only on terminals.
	Terminal func(stream any) bool
	Now      func() time.Time
	// Hostname returns this machine's name, the default host for volume attachments.
	Hostname func() (string, error)
	// Initiator returns this machine's iSCSI initiator name, the default for iSCSI attachments.
	Initiator func() (string, error)
	// Dial connects to a cluster.
	Dial func(client.Config) (*client.Client, error)

	// prepareServer changes process-wide settings. It is nil where the App does not own the
	// process.
	prepareServer func() error
	// isPackaged is true if systemd starts the server on this machine.
	isPackaged bool
	machine    machine
}

// Main runs the command in args and returns the process's exit code. Cancelling ctx interrupts the
// command.
func Main(ctx context.Context, args []string, getenv func(string) string, stdin io.Reader, stdout, stderr io.Writer) int {
	app := &App{
		Getenv: getenv, Stdin: stdin, Stdout: stdout, Stderr: stderr,
		Terminal: isTerminal, Now: time.Now, Hostname: os.Hostname, Dial: client.Dial,
		Initiator:     func() (string, error) { return disk.InitiatorName("/") },
		prepareServer: process.PrepareServer,
		isPackaged:    hasPackagedUnit(),
		machine:       thisMachine(),
	}
	return app.Run(ctx, args)
}

func isTerminal(stream any) bool {
	file, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// Run runs the command in args and returns its exit code. It prints an error as one line on stderr.
func (a *App) Run(ctx context.Context, args []string) int {
	root := a.newRootCmd()
	root.SetArgs(append([]string{}, args...)) // Given nil, cobra would use os.Args.
	root.SetIn(a.Stdin)
	root.SetOut(a.Stdout)
	root.SetErr(a.Stderr)
	err := root.ExecuteContext(ctx)
	if err == nil {
		return exitOK
	}
	if exit, ok := errors.AsType[*exitCodeError](err); ok {
		if exit.err != nil {
			fmt.Fprintln(a.Stderr, a.formatErrorForHost(exit.err))
		}
		return exit.code
	}
	fmt.Fprintln(a.Stderr, a.formatErrorForHost(err))
	return exitCode(err)
}

// notef prints a one-line message for the user on stderr. Results go to stdout instead.
func (a *App) notef(format string, args ...any) {
	fmt.Fprintln(a.Stderr, sanitizeLine(cairn.TrimSentinels(fmt.Sprintf(format, args...))))
}
