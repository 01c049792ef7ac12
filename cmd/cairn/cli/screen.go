package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/term"
)

const (
	cursorHome   = "\x1b[H"
	eraseLineEnd = "\x1b[K"
	eraseBelow   = "\x1b[J"
)

// refreshScreen draws the text that render returns at each interval, until the user presses q or
// Ctrl-C, or ctx is done. The last text stays on the screen.
func (a *App) refreshScreen(ctx context.Context, interval time.Duration, render func(context.Context) string) (err error) {
	ctx, quit := context.WithCancel(ctx)
	defer quit()
	if keyboard, ok := a.Stdin.(*os.File); ok && a.Terminal(keyboard) {
		restore, setupErr := enableSingleKeys(int(keyboard.Fd()))
		if setupErr != nil {
			return fmt.Errorf("terminal: %w", setupErr)
		}
		defer func() { err = errors.Join(err, restore()) }()
		go quitOnKey(keyboard, quit) // The read cannot be interrupted, and ends with the process.
	}
	for {
		text := render(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if _, err := io.WriteString(a.Stdout, cursorHome+a.fitToScreen(text)+eraseBelow); err != nil {
			return fmt.Errorf("output: %w", err)
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return nil
		}
	}
}

// enableSingleKeys makes a terminal deliver keys without echo and without waiting for Enter. Unlike
// raw mode, it leaves Ctrl-C and Ctrl-Z working.
func enableSingleKeys(fd int) (restore func() error, err error) {
	before, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return nil, err
	}
	mode := *before
	mode.Lflag &^= unix.ICANON | unix.ECHO
	mode.Cc[unix.VMIN], mode.Cc[unix.VTIME] = 1, 0
	return func() error { return unix.IoctlSetTermios(fd, unix.TCSETS, before) }, unix.IoctlSetTermios(fd, unix.TCSETS, &mode)
}

// quitOnKey calls quit when the user presses q or the terminal is closed.
func quitOnKey(keyboard io.Reader, quit func()) {
	defer quit()
	for key := make([]byte, 1); key[0] != 'q' && key[0] != 'Q'; {
		if _, err := keyboard.Read(key); err != nil {
			return
		}
	}
}

// fitToScreen cuts off the lines and columns that would make the terminal scroll.
func (a *App) fitToScreen(text string) string {
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	if file, ok := a.Stdout.(*os.File); ok {
		if width, height, err := term.GetSize(int(file.Fd())); err == nil && width > 1 && height > 1 {
			lines = lines[:min(len(lines), height-1)]
			for i, line := range lines {
				runes := []rune(line)
				lines[i] = string(runes[:min(len(runes), width-1)])
			}
		}
	}
	return strings.Join(lines, eraseLineEnd+"\n") + eraseLineEnd + "\n"
}
