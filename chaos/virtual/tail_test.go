package virtual

import (
	"strings"
	"sync"
)

// logTail retains the newest lines of a log for failure reports.
type logTail struct {
	mu    sync.Mutex
	lines []string
}

// tailLength is the number of lines that a logTail reports.
const tailLength = 60

// Write implements io.Writer; slog writes a line at a time.
func (t *logTail) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lines = append(t.lines, string(line)); len(t.lines) == 2*tailLength {
		t.lines = append(t.lines[:0], t.lines[tailLength:]...)
	}
	return len(line), nil
}

func (t *logTail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.Join(t.lines[max(0, len(t.lines)-tailLength):], "")
}
