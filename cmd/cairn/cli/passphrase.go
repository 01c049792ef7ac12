package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"unicode/utf8"

	"filippo.io/age"
	"golang.org/x/term"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
)

// minPassphraseLength rejects passphrases that are trivial to guess. Each guess costs about one
// second of CPU time.
const minPassphraseLength = 12

// readPassphrase reads a passphrase from file, or prompts for it if file is empty. It prompts twice
// for a new passphrase.
func (a *App) readPassphrase(ctx context.Context, file string, isNew bool) (string, error) {
	if file == "" {
		return a.promptPassphrase(ctx, isNew)
	}
	data, err := os.ReadFile(file)
	if err != nil {
		return "", fmt.Errorf("passphrase: %w; this prints a good one for a new file: head -c 24 /dev/urandom | base64", err)
	}
	if data, err = client.DecodeText(data); err != nil {
		return "", fmt.Errorf("passphrase: %s: %w", file, err)
	}
	return checkPassphrase(string(bytes.TrimRight(data, "\r\n")))
}

// promptPassphrase reads a passphrase from the terminal without echo.
func (a *App) promptPassphrase(ctx context.Context, isNew bool) (string, error) {
	terminal, ok := a.Stdin.(*os.File)
	if !ok || !a.Terminal(a.Stdin) {
		return "", usagef("--passphrase-file is missing, and stdin is not a terminal to ask for the passphrase")
	}
	text, err := a.readWithoutEcho(ctx, terminal, "Passphrase of the backup: ")
	if err != nil || !isNew {
		return text, err
	}
	if _, err := checkPassphrase(text); err != nil {
		return "", err
	}
	switch repeated, err := a.readWithoutEcho(ctx, terminal, "Repeat the passphrase: "); {
	case err != nil:
		return "", err
	case repeated != text:
		return "", preconditionf("the passphrases differ; nothing was written")
	}
	return text, nil
}

// readWithoutEcho prompts for a line and reads it without echo. If ctx is cancelled, it restores
// the terminal and returns early.
func (a *App) readWithoutEcho(ctx context.Context, terminal *os.File, prompt string) (string, error) {
	descriptor := int(terminal.Fd())
	before, err := term.GetState(descriptor)
	if err != nil {
		return "", fmt.Errorf("terminal: %w", err)
	}
	fmt.Fprint(a.Stderr, prompt)
	defer fmt.Fprintln(a.Stderr)
	type answer struct {
		text []byte
		err  error
	}
	answers := make(chan answer, 1)
	go func() {
		text, err := term.ReadPassword(descriptor)
		answers <- answer{text, err}
	}()
	select {
	case got := <-answers:
		return string(got.text), got.err
	case <-ctx.Done():
		return "", errors.Join(ctx.Err(), term.Restore(descriptor, before))
	}
}

func checkPassphrase(text string) (string, error) {
	if n := utf8.RuneCountInString(text); n < minPassphraseLength {
		return "", fmt.Errorf("passphrase: has %d characters, want %d at least: %w", n, minPassphraseLength, cairn.ErrInvalid)
	}
	return text, nil
}

// encrypt encrypts and authenticates data with a passphrase, in the age format.
func encrypt(data []byte, passphrase string) ([]byte, error) {
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	var sealed bytes.Buffer
	out, err := age.Encrypt(&sealed, recipient)
	if err != nil {
		return nil, err
	}
	if _, err := out.Write(data); err != nil {
		return nil, err
	}
	err = out.Close() // Close flushes the last chunk.
	return sealed.Bytes(), err
}

// decrypt returns a reader for the plaintext of data produced by encrypt.
func decrypt(in io.Reader, passphrase string) (io.Reader, error) {
	identity, err := age.NewScryptIdentity(passphrase)
	if err != nil {
		return nil, err
	}
	out, err := age.Decrypt(in, identity)
	if wrong := (*age.NoIdentityMatchError)(nil); errors.As(err, &wrong) {
		return nil, fmt.Errorf("wrong passphrase: %w", cairn.ErrDenied)
	}
	return out, err
}
