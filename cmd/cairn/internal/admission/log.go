package admission

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

const (
	linesPerWindow = 200
	logWindow      = time.Minute
	// Limits on the length of a logged value. The limit at the error level leaves space for a stack
	// trace.
	maxValueBytes      = 1 << 10
	maxErrorValueBytes = 8 << 10
)

// NewRateLimitedLogger returns a logger for a component in which clients can trigger log lines. It
// limits the length of values and the lines per minute, and reports how many lines it dropped. Each
// level has its own limit, so that noise cannot hide errors.
func NewRateLimitedLogger(inner *slog.Logger, component string) *slog.Logger {
	budget := &logBudget{logger: inner, component: component, windows: make(map[slog.Level]int)}
	return slog.New(limitedHandler{inner.Handler(), budget})
}

type logBudget struct {
	logger    *slog.Logger
	component string
	mu        sync.Mutex
	windows   map[slog.Level]int // number of lines at each level in the current time window, including dropped ones
}

func (b *logBudget) allowLine(level slog.Level) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.windows[level]++; b.windows[level] == 1 {
		time.AfterFunc(logWindow, func() { b.resetWindowAndLogDropCount(level) })
	}
	return b.windows[level] <= linesPerWindow
}

func (b *logBudget) resetWindowAndLogDropCount(level slog.Level) {
	b.mu.Lock()
	omitted := b.windows[level] - linesPerWindow
	delete(b.windows, level)
	b.mu.Unlock()
	if omitted > 0 {
		b.logger.Log(context.Background(), level, "log lines omitted", "component", b.component, "omitted", omitted)
	}
}

type limitedHandler struct {
	slog.Handler
	budget *logBudget
}

// Handle implements slog.Handler.
func (h limitedHandler) Handle(ctx context.Context, record slog.Record) error {
	if !h.budget.allowLine(record.Level) {
		return nil
	}
	limit := maxValueBytes
	if record.Level >= slog.LevelError {
		limit = maxErrorValueBytes
	}
	short := slog.NewRecord(record.Time, record.Level, truncateMiddle(record.Message, limit), record.PC)
	record.Attrs(func(a slog.Attr) bool {
		if text := a.Value.Resolve().String(); len(text) > limit {
			a.Value = slog.StringValue(truncateMiddle(text, limit))
		}
		short.AddAttrs(a)
		return true
	})
	return h.Handler.Handle(ctx, short)
}

// WithAttrs implements slog.Handler.
func (h limitedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return limitedHandler{h.Handler.WithAttrs(attrs), h.budget}
}

// WithGroup implements slog.Handler.
func (h limitedHandler) WithGroup(name string) slog.Handler {
	return limitedHandler{h.Handler.WithGroup(name), h.budget}
}

// truncateMiddle shortens text by removing its middle. It keeps the end, because an error's cause
// comes last.
func truncateMiddle(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return fmt.Sprintf("%s[%d bytes omitted]%s", text[:limit/2], len(text)-limit, text[len(text)-limit/2:])
}
