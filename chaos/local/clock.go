package local

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// SetClock sets how far the server's CLOCK_MONOTONIC and CLOCK_BOOTTIME are ahead of the machine's,
// in whole seconds. It takes effect at the next start. CheckClocks reports whether the machine
// supports this.
func (s *Server) SetClock(ahead time.Duration) { s.clockOffset.Store(int64(ahead)) }

// Clock returns the offset that SetClock set.
func (s *Server) Clock() time.Duration { return time.Duration(s.clockOffset.Load()) }

// withClockOffset wraps a command so that its monotonic clocks are ahead by the given duration. The
// wrapper executes the command without forking.
func withClockOffset(ahead time.Duration, name string, args []string) (string, []string) {
	if ahead == 0 {
		return name, args
	}
	seconds := strconv.FormatInt(int64(ahead/time.Second), 10)
	return "unshare", append([]string{"--time", "--monotonic", seconds, "--boottime", seconds, "--", name}, args...)
}

// CheckClocks returns an error if processes on this machine cannot have their own monotonic clocks.
// It reads the clock of a test process, because some kernels create the time namespace but do not
// move the process into it on exec.
func CheckClocks(ctx context.Context) error {
	const ahead = 24 * time.Hour
	text, err := os.ReadFile("/proc/uptime")
	if err != nil {
		return fmt.Errorf("clocks: %w", err)
	}
	ours, err := parseUptime(text)
	if err != nil {
		return err
	}
	name, args := withClockOffset(ahead, "cat", []string{"/proc/uptime"})
	result, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: name, Args: args})
	if err != nil {
		return fmt.Errorf("clocks: %w", err)
	}
	theirs, err := parseUptime(result.Stdout)
	if err == nil && theirs-ours < ahead {
		err = fmt.Errorf("clocks: in a time namespace that is %s ahead, a process is %s ahead", ahead, theirs-ours)
	}
	return err
}

// parseUptime returns CLOCK_BOOTTIME from the content of /proc/uptime.
func parseUptime(text []byte) (time.Duration, error) {
	seconds, _, _ := strings.Cut(string(text), " ")
	d, err := time.ParseDuration(seconds + "s")
	if err != nil {
		return 0, fmt.Errorf("/proc/uptime: %w", err)
	}
	return d, nil
}
