package cli

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// TestScreenRefreshesUntilQ uses a real terminal of 3 lines and 8 columns.
func TestScreenRefreshesUntilQ(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	defer user.Close()
	check(unix.IoctlSetPointerInt(int(user.Fd()), unix.TIOCSPTLCK, 0))
	check(unix.IoctlSetWinsize(int(user.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 3, Col: 8}))
	number, err := unix.IoctlGetInt(int(user.Fd()), unix.TIOCGPTN)
	check(err)
	terminal, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|unix.O_NOCTTY, 0)
	check(err)
	defer terminal.Close()

	app, done, frames := &App{Stdin: terminal, Stdout: terminal, Terminal: isTerminal}, make(chan error), 0
	go func() {
		done <- app.refreshScreen(t.Context(), time.Millisecond, func(ctx context.Context) string {
			if frames++; frames > 2 {
				<-ctx.Done() // like a call to a cluster that hangs
			}
			return fmt.Sprintf("frame %d is too wide\nrow\ntoo low\n", frames)
		})
	}()
	screen := bufio.NewReader(user)
	for frame := 1; frame <= 2; frame++ {
		got, err := screen.ReadString('J')
		check(err)
		if want := fmt.Sprintf("\x1b[Hframe %d\x1b[K\r\nrow\x1b[K\r\n\x1b[J", frame); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	_, err = user.WriteString("xq")
	check(err)
	check(<-done)
	mode, err := unix.IoctlGetTermios(int(terminal.Fd()), unix.TCGETS)
	check(err)
	if mode.Lflag&unix.ECHO == 0 || mode.Lflag&unix.ICANON == 0 {
		t.Error("the terminal's mode was not restored")
	}
}
