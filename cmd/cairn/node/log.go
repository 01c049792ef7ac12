package node

import (
	"fmt"
	"io"
	"log/slog"

	"github.com/cairn-storage/cairn"
)

func (l LogConfig) level() (slog.Level, error) {
	var level slog.Level
	if l.Level == "" {
		return slog.LevelInfo, nil
	}
	if err := level.UnmarshalText([]byte(l.Level)); err != nil {
		return level, fmt.Errorf("log.level %q: want debug, info, warn or error: %w", l.Level, cairn.ErrInvalid)
	}
	return level, nil
}

// NewLogger returns the logger that the configuration describes, with a fixed level.
func (l LogConfig) NewLogger(out io.Writer) *slog.Logger { return l.newLogger(out, new(slog.LevelVar)) }

// newLogger creates the configured logger. The caller can change the log level later through the
// given LevelVar.
func (l LogConfig) newLogger(out io.Writer, level *slog.LevelVar) *slog.Logger {
	initial, _ := l.level() // Validated when the configuration was read.
	level.Set(initial)
	options := &slog.HandlerOptions{Level: level}
	if l.Format == "json" {
		return slog.New(slog.NewJSONHandler(out, options))
	}
	return slog.New(slog.NewTextHandler(out, options))
}
