package node

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"syscall"
)

// LinePrefix returns the sd-daemon(3) prefix that gives a journal line its priority. It returns ""
// if out is not connected to the journal.
func (s Supervisor) LinePrefix(out io.Writer, level slog.Level) string {
	if !s.isJournal(out) {
		return ""
	}
	return journalPriority(level)
}

// isJournal reports whether out is connected to the systemd journal. It compares device and inode,
// because a parent may have redirected the output and left JOURNAL_STREAM set.
func (s Supervisor) isJournal(out io.Writer) bool {
	file, ok := out.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	if err != nil {
		return false
	}
	stat := info.Sys().(*syscall.Stat_t)
	return s.journalStream == fmt.Sprintf("%d:%d", stat.Dev, stat.Ino)
}

func journalPriority(level slog.Level) string {
	switch {
	case level >= slog.LevelError:
		return "<3>"
	case level >= slog.LevelWarn:
		return "<4>"
	case level >= slog.LevelInfo:
		return "<6>"
	}
	return "<7>"
}

// newLogger creates the configured logger. If out is the systemd journal, each line gets a priority
// prefix.
func (s Supervisor) newLogger(config LogConfig, out io.Writer, level *slog.LevelVar) *slog.Logger {
	if !s.isJournal(out) {
		return config.newLogger(out, level)
	}
	writer := &journalWriter{out: out}
	return slog.New(journalHandler{config.newLogger(writer, level).Handler(), writer})
}

// journalWriter prefixes each write with a journald priority. This works because slog handlers
// write each record as one line in a single call.
type journalWriter struct {
	out   io.Writer
	mu    sync.Mutex // held by the handler while it writes a record
	level slog.Level
}

func (w *journalWriter) Write(line []byte) (int, error) {
	if _, err := w.out.Write(append([]byte(journalPriority(w.level)), line...)); err != nil {
		return 0, err
	}
	return len(line), nil
}

// journalHandler passes the level of each record to the writer.
type journalHandler struct {
	slog.Handler
	writer *journalWriter
}

func (h journalHandler) Handle(ctx context.Context, record slog.Record) error {
	h.writer.mu.Lock()
	defer h.writer.mu.Unlock()
	h.writer.level = record.Level
	return h.Handler.Handle(ctx, record)
}

func (h journalHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return journalHandler{h.Handler.WithAttrs(attrs), h.writer}
}

func (h journalHandler) WithGroup(name string) slog.Handler {
	return journalHandler{h.Handler.WithGroup(name), h.writer}
}
