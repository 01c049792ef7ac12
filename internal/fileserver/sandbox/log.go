package sandbox

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
)

// childLog copies the child's output to the parent's logger.
type childLog struct {
	logger *slog.Logger
	// lastWords is ": " and the first line that was not a log record, such as a fatal error or a
	// panic. It may be read once the child has exited.
	lastWords string
}

func (l *childLog) forward(line string) {
	var head struct {
		Level slog.Level
		Msg   string
	}
	var fields map[string]any
	if json.Unmarshal([]byte(line), &head) != nil || json.Unmarshal([]byte(line), &fields) != nil {
		if l.lastWords == "" {
			l.lastWords = ": " + line
		}
		l.logger.Error("share server: " + line)
		return
	}
	var attrs []slog.Attr
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if key != slog.TimeKey && key != slog.LevelKey && key != slog.MessageKey {
			attrs = append(attrs, slog.Any(key, fields[key]))
		}
	}
	l.logger.LogAttrs(context.Background(), head.Level, head.Msg, attrs...)
}
