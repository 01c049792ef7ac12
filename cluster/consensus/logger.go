package consensus

import (
	"context"
	"io"
	"log/slog"

	"github.com/hashicorp/go-hclog"
)

// Logger adapts logger for Raft and lowers each message by one level. What Raft logs as an error,
// such as each failed attempt to reach a peer, is at most a warning to an operator. Cairn itself
// logs the problems that need action.
func Logger(logger *slog.Logger) hclog.Logger {
	intercept := hclog.NewInterceptLogger(&hclog.LoggerOptions{Level: hclog.Off, Output: io.Discard})
	intercept.RegisterSink(slogSink{logger})
	return intercept
}

type slogSink struct{ logger *slog.Logger }

// Accept implements hclog.SinkAdapter.
func (s slogSink) Accept(_ string, level hclog.Level, message string, args ...any) {
	quieter := slog.LevelDebug
	switch level {
	case hclog.Error:
		quieter = slog.LevelWarn
	case hclog.Warn:
		quieter = slog.LevelInfo
	}
	if s.logger.Enabled(context.Background(), quieter) {
		s.logger.Log(context.Background(), quieter, "raft: "+message, args...)
	}
}
