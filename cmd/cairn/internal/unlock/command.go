// Package unlock gets the key of a locked data directory, and keeps a running node locked. See
// cluster/DESIGN.md.
package unlock

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// CommandTimeout limits one run of the unlock command.
	CommandTimeout = 20 * time.Second
	// The limits of the secret, in bytes. The minimum rejects a status such as "OK".
	minSecret, maxSecret = 16, 4096
	maxOutput            = 64 << 10
	maxMessage           = 200
)

// runAndCleanUp runs its argument, and then stops the rest of its own process group. With two Tang
// servers, Clevis leaves the client of one that hangs, which would keep the output open.
const runAndCleanUp = `/bin/sh -c "$1"; status=$?; trap '' TERM; kill -s TERM -- -$$; exit $status`

// Command is a shell command that prints a secret.
type Command string

// Run returns the secret, without surrounding white space. Errors quote neither the command, which
// may contain a token, nor its output.
func (c Command) Run(ctx context.Context) ([]byte, error) {
	if strings.TrimSpace(string(c)) == "" {
		return nil, fmt.Errorf("unlock_command: is not set in the node's configuration: %w", cairn.ErrPrecondition)
	}
	limited, cancel := context.WithTimeout(ctx, CommandTimeout)
	defer cancel()
	machine := tool.NewMachine()
	machine.MaxOutput = maxOutput
	result, err := machine.Run(limited, tool.Cmd{Name: "/bin/sh", Args: []string{"-c", runAndCleanUp, "sh", string(c)}, Dir: "/", Redact: []string{string(c)}})
	secret := bytes.TrimSpace(result.Stdout)
	switch exit, hasExited := errors.AsType[*tool.ExitError](err); {
	case err != nil && ctx.Err() != nil:
		return nil, fmt.Errorf("unlock_command: %w", ctx.Err())
	case err != nil && limited.Err() != nil:
		return nil, fmt.Errorf("unlock_command: has not finished within %s: %w", CommandTimeout, cairn.ErrUnavailable)
	case errors.Is(err, tool.ErrOutput), len(secret) > maxSecret:
		return nil, fmt.Errorf("unlock_command: prints too much, want a secret of at most %d bytes: %w", maxSecret, cairn.ErrPrecondition)
	case hasExited:
		return nil, fmt.Errorf("unlock_command: %s: %w", describeExit(exit), cairn.ErrUnavailable)
	case err != nil:
		return nil, fmt.Errorf("unlock_command: %w", err)
	case len(secret) < minSecret:
		return nil, fmt.Errorf("unlock_command: prints %d bytes, want a random secret of at least %d: %w", len(secret), minSecret, cairn.ErrPrecondition)
	}
	return secret, nil
}

// describeExit quotes the end of stderr, unless the command has printed what may be the secret.
func describeExit(exit *tool.ExitError) string {
	how := fmt.Sprintf("exits with %d", exit.Code)
	if exit.Code < 0 {
		how = fmt.Sprintf("was killed (%v)", exit.Signal)
	}
	message := strings.Join(strings.Fields(string(exit.Stderr)), " ")
	if message == "" || len(bytes.TrimSpace(exit.Stdout)) > 0 {
		return how
	}
	return how + ": " + strings.ToValidUTF8(message[max(0, len(message)-maxMessage):], "?")
}

// RunTwice returns a secret that a lock can rely on.
func (c Command) RunTwice(ctx context.Context) ([]byte, error) {
	first, err := c.Run(ctx)
	if err != nil {
		return nil, err
	}
	second, err := c.Run(ctx)
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(first, second) {
		return nil, fmt.Errorf("unlock_command: prints another secret each time: %w", cairn.ErrPrecondition)
	}
	return first, nil
}

// Open returns the key of a lock.
func (c Command) Open(ctx context.Context, lock *identity.Lock) (identity.Key, error) {
	secret, err := c.Run(ctx)
	if err != nil {
		return nil, err
	}
	key, err := lock.OpenWithSecret(secret)
	if err != nil {
		return nil, fmt.Errorf("unlock_command: %w", err)
	}
	return key, nil
}
